//! Connections to the stewards of the other members.

use api::steward::{ClusterMember, server_name};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::context::MemberContext;

/// Connects to another member's steward, with this steward's own certificate as client certificate.
pub async fn connect(context: &MemberContext, member: &ClusterMember) -> anyhow::Result<Channel> {
    let mut endpoint = Endpoint::from_shared(member.steward_url.clone())?;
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
