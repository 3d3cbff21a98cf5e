//! A connection to the steward's own member that is kept for long. Meanwhile, authentication may be switched on, the
//! password may change, and each change of a user voids its JWT. The client library logs in again after none of these.

use std::sync::Arc;

use etcd_client::Client;
use tokio::sync::Mutex;

use super::{Connector, EtcdError};

/// Clones share the connection.
#[derive(Clone)]
pub struct Session(Arc<(Connector, Mutex<Client>)>);

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    pub async fn local(connector: &Connector) -> Result<Self, EtcdError> {
        let client = connector.local().await?;
        Ok(Self(Arc::new((connector.clone(), Mutex::new(client)))))
    }

    /// Makes a request. If etcd refuses the login, connects anew, and makes it once more.
    pub async fn request<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, EtcdError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        let (connector, shared) = &*self.0;
        let client = shared.lock().await.clone();
        match Box::pin(request(client)).await {
            Err(error) if has_outdated_login(&error) => {}
            answer => return answer,
        }
        let client = Box::pin(connector.local()).await?;
        shared.lock().await.clone_from(&client);
        Box::pin(request(client)).await
    }
}

/// Without a token, etcd takes the certificate's common name for a user, who has no rights.
fn has_outdated_login(error: &EtcdError) -> bool {
    error.is_login_refused() || error.message().contains("revision of auth store is old")
}
