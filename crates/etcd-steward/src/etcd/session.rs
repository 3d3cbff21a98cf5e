//! A long-lived connection to the steward's own member, which logs in again when needed. During its life,
//! authentication may be turned on, the password may change, and any change of a user invalidates its JWT. The client
//! library handles none of these.

use std::sync::Arc;

use etcd_client::Client;
use tokio::sync::Mutex;

use super::{Connector, EtcdError};

/// Clones share the connection.
#[derive(Clone)]
pub struct Session(Arc<(Connector, Mutex<Option<Client>>)>);

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    /// Connects with the first request.
    pub fn new(connector: &Connector) -> Self {
        Self(Arc::new((connector.clone(), Mutex::default())))
    }

    pub async fn local(connector: &Connector) -> Result<Self, EtcdError> {
        let client = connector.local().await?;
        Ok(Self(Arc::new((connector.clone(), Mutex::new(Some(client))))))
    }

    /// Makes a request. If etcd refuses the login, connects anew, and makes it once more. After any other failure the next request
    /// connects anew, because a client keeps the certificates and the scheme that it was made with.
    pub async fn request<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, EtcdError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        let (connector, shared) = &*self.0;
        let known = shared.lock().await.clone();
        if let Some(client) = known {
            let error = match Box::pin(request(client)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            *shared.lock().await = None;
            if !has_outdated_login(&error) {
                return Err(error);
            }
        }
        let client = Box::pin(connector.local()).await?;
        *shared.lock().await = Some(client.clone());
        Box::pin(request(client)).await
    }
}

/// Whether a new login may fix the error. This includes a denied permission: without a token, etcd takes the
/// certificate's common name for a user, who has no rights.
fn has_outdated_login(error: &EtcdError) -> bool {
    error.is_login_refused() || error.message().contains("revision of auth store is old")
}
