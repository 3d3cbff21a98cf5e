//! The etcd that sessions and watches call.

use std::sync::Arc;

use etcd_client::Client;

use super::{Connector, EtcdError, endpoints::Endpoints};

#[derive(Debug, Clone)]
pub enum Target {
    /// The member that this steward looks after.
    Member(Arc<Connector>),
    /// A member of a cluster that Druid doesn't run.
    Endpoints(Arc<Endpoints>),
}

impl Target {
    pub async fn connect(&self) -> Result<Client, EtcdError> {
        match self {
            Self::Member(connector) => Box::pin(connector.local()).await,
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

    /// `None` for a cluster that Druid doesn't run.
    pub fn member(&self) -> Option<&Connector> {
        match self {
            Self::Member(connector) => Some(connector),
            Self::Endpoints(_) => None,
        }
    }
}

impl From<&Connector> for Target {
    fn from(connector: &Connector) -> Self {
        Self::Member(Arc::new(connector.clone()))
    }
}

impl From<&Self> for Target {
    fn from(target: &Self) -> Self {
        target.clone()
    }
}
