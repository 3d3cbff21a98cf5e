//! A member of any etcd, named as for etcdctl.

use std::{fmt, path::PathBuf};

use etcd_client::{Channel, Client};
use etcd_storage::auth::AuthState;

use super::{CALL_TIMEOUT, EtcdError, Fault, Tls, Trust, auth_status, call, connect, options};

/// The address of a member, and the credentials for it.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The client URL, with its scheme.
    pub url: String,
    pub tls: Option<TlsFiles>,
    pub password: Option<Password>,
}

/// Each connection reads the files again, so that renewed certificates are used.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    pub trust: Trust,
    /// The client's certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
}

/// A user of etcd with the password, which `Debug` leaves out.
#[derive(Clone)]
pub struct Password {
    pub user: String,
    pub secret: String,
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Password")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

impl Endpoint {
    /// Connects and logs in. Like etcdctl, it goes on without the password while authentication is off.
    pub async fn connect(&self) -> Result<Client, EtcdError> {
        let (urls, tls) = ([self.url.as_str()], self.read_tls().await?);
        if let Some(Password { user, secret }) = &self.password {
            let login = options().with_user(user, secret).with_auto_token_refresh(true);
            match connect(&urls, login, tls.as_ref()).await {
                Err(error) if error.is(Fault::AuthenticationOff) => {}
                connected => return connected,
            }
        }
        connect(&urls, options(), tls.as_ref()).await
    }

    /// Asks for the state of authentication. That changes nothing, but passes through the Raft log, as a login does.
    pub async fn auth_state(&self) -> Result<AuthState, EtcdError> {
        let tls = self.read_tls().await?;
        let ask = async {
            let channel = match tls {
                Some(tls) => tls.open(&[self.url.as_str()])?.0,
                None => {
                    Channel::Tonic(tonic::transport::Endpoint::from_shared(self.url.clone())?.connect_lazy())
                }
            };
            Ok(auth_status::ask(channel, self.password.as_ref()).await?)
        };
        call("check whether authentication is enabled", CALL_TIMEOUT, ask).await
    }

    pub(super) async fn read_tls(&self) -> Result<Option<Tls>, EtcdError> {
        let Some(TlsFiles { trust, client }) = &self.tls else {
            return Ok(None);
        };
        let client = client.as_ref().map(|(cert, key)| (cert.as_path(), key.as_path()));
        Tls::trusting(trust, client).await.map(Some)
    }
}
