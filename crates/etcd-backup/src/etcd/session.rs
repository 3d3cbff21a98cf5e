//! A connection to one member that chooses its login again when etcd refuses it. Authentication may be
//! turned on, or the password may change, even between the login and the first request. The client library handles
//! neither.

use std::sync::Arc;

use etcd_client::Client;
use tokio::sync::Mutex;

use super::{EtcdError, Fault, batching, requests::count_keys, target::Target};

/// Clones share the connection.
#[derive(Clone)]
pub struct Session {
    target: Target,
    client: Arc<Mutex<Option<Client>>>,
    is_batched: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    /// Connects with the first request.
    pub fn new(target: impl Into<Target>) -> Self {
        Self {
            target: target.into(),
            client: Arc::default(),
            is_batched: false,
        }
    }

    /// Connects at once.
    pub async fn open(target: impl Into<Target>) -> Result<Self, EtcdError> {
        let session = Self::new(target);
        session.client().await?;
        Ok(session)
    }

    /// Like [`Self::new`], with a connection that is [read in batches](batching).
    pub(super) fn batched(target: &Target) -> Self {
        Self {
            is_batched: true,
            ..Self::new(target)
        }
    }

    /// Makes a request. If etcd refuses it for its login, connects anew, and makes it once more.
    pub async fn request<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, EtcdError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        let mut may_repeat = true;
        loop {
            let error = match Box::pin(request(self.client().await?)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            // Any failure ends the connection, because a client keeps the certificates and the scheme that it was made
            // with.
            *self.client.lock().await = None;
            if !(may_repeat && has_outdated_login(&error)) {
                return Err(error);
            }
            may_repeat = false;
        }
    }

    /// [Counts the keys](count_keys) at a revision.
    pub async fn count_keys(&self, revision: i64) -> Result<i64, EtcdError> {
        self.request(|client| async move { count_keys(&client, revision).await })
            .await
    }

    async fn client(&self) -> Result<Client, EtcdError> {
        if let Some(client) = self.client.lock().await.clone() {
            return Ok(client);
        }
        let client = if self.is_batched {
            Box::pin(batching::connect(&self.target)).await?
        } else {
            self.target.connect().await?
        };
        *self.client.lock().await = Some(client.clone());
        Ok(client)
    }
}

/// Whether a new login may fix the error. This includes a denied permission: without a token, etcd takes the
/// certificate's common name for a user, who has no rights. The client library renews an invalid token by itself, but
/// not for a watch.
fn has_outdated_login(error: &EtcdError) -> bool {
    error.is_login_refused() || error.is(Fault::InvalidToken)
}
