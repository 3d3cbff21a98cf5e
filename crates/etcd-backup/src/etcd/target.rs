//! The etcd that sessions and watches call.

use std::{fmt::Debug, sync::Arc};

use async_trait::async_trait;
use etcd_client::Client;

use super::{EtcdError, endpoints::Endpoints};

/// Connects to the member that a steward looks after.
#[async_trait]
pub trait OwnMember: Debug + Send + Sync {
    async fn connect(&self) -> Result<Client, EtcdError>;

    /// Whether there are a user name and a password.
    fn authenticates(&self) -> bool;
}

#[derive(Debug, Clone)]
pub enum Target {
    /// The member that this steward looks after.
    Member(Arc<dyn OwnMember>),
    /// A member of a cluster that Druid doesn't run.
    Endpoints(Arc<Endpoints>),
}

impl Target {
    pub async fn connect(&self) -> Result<Client, EtcdError> {
        match self {
            Self::Member(connector) => connector.connect().await,
            Self::Endpoints(endpoints) => Box::pin(endpoints.chosen().connect()).await,
        }
    }

    /// Whether there are a user name and a password.
    pub fn authenticates(&self) -> bool {
        match self {
            Self::Member(connector) => connector.authenticates(),
            Self::Endpoints(endpoints) => endpoints.chosen().password.is_some(),
        }
    }
}

impl From<&Self> for Target {
    fn from(target: &Self) -> Self {
        target.clone()
    }
}
