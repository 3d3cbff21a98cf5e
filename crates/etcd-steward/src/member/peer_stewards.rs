//! Connections to the stewards of the other members.

use std::time::Duration;

use api::steward::{ClusterMember, server_name};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::context::MemberContext;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A call that takes long, such as a forwarded one, ends if the other node is lost meanwhile.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Connects to another member's steward, with this steward's own certificate as client certificate.
pub async fn connect(context: &MemberContext, member: &ClusterMember) -> anyhow::Result<Channel> {
    let mut endpoint = Endpoint::from_shared(member.steward_url.clone())?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL);
    if member.steward_url.starts_with("https://") {
        let file = |name: &str| tokio::fs::read(context.steward_tls.join(name));
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(file("ca.crt").await?))
            .identity(Identity::from_pem(file("tls.crt").await?, file("tls.key").await?))
            .domain_name(server_name(&context.cluster.name, &context.cluster.namespace));
        endpoint = endpoint.tls_config(tls)?;
    }
    Ok(endpoint.connect().await?)
}
