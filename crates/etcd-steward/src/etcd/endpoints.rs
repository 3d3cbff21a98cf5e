//! Chooses the member through which the steward reads a cluster that Druid doesn't run.
//!
//! All connections go to that one member. The client library would spread them over all, and a watch could then hang on a
//! member that is cut off, while other requests show a healthy cluster.

use std::{
    error::Error,
    sync::atomic::{AtomicUsize, Ordering},
};

use etcd_backup::etcd::{Endpoint, root_cause};
use futures::future::join_all;
use service::error_chain;
use tonic::{Code, Status};

use super::{EtcdError, answer::Answer};

/// The members that a user has named. They aren't extended by the cluster's list, whose URLs may be meant for another network.
#[derive(Debug)]
pub struct Endpoints {
    all: Vec<Endpoint>,
    chosen: AtomicUsize,
}

/// Why no member can be chosen.
#[derive(Debug, thiserror::Error)]
pub enum NoMember {
    #[error("{}", .0.iter().map(describe).collect::<Vec<_>>().join("; "))]
    Silent(Vec<(String, EtcdError)>),
    #[error("{0} and {1} are members of different clusters: name only those of one")]
    Mixed(String, String),
}

impl NoMember {
    pub fn is_login_refused(&self) -> bool {
        matches!(self, Self::Silent(failures) if failures.iter().any(|(_, error)| error.is_login_refused()))
    }
}

/// Names the cause in the user's terms. The client library would print all layers of a failed connection.
fn describe((url, error): &(String, EtcdError)) -> String {
    if error.is_login_refused() {
        return format!(
            "{url} refuses the login ({}): give a user with the role root",
            error.message()
        );
    }
    let Some((status, cause)) = connection_failure(error) else {
        return format!("{url}: {}", error_chain(error));
    };
    // With TLS 1.3, a client learns only after its handshake that its certificate is refused, and often just by the closing.
    match (status.code(), url.starts_with("https:")) {
        (Code::Unavailable, _) => format!("{url} can't be reached: {cause}"),
        (_, true) => format!(
            "{url} has closed the connection ({cause}): check the client certificate in --cert and --key"
        ),
        (_, false) => {
            format!("{url} has closed the connection ({cause}): it may need https and certificates")
        }
    }
}

/// The status of a call that etcd hasn't answered, and its innermost cause.
fn connection_failure(error: &EtcdError) -> Option<(&Status, &dyn Error)> {
    let EtcdError::Call { error, .. } = error else {
        return None;
    };
    let etcd_client::Error::GRpcStatus(status) = error.as_ref() else {
        return None;
    };
    Some((status, root_cause(status)?))
}

impl Endpoints {
    /// `all` isn't empty.
    pub fn new(all: Vec<Endpoint>) -> Self {
        Self {
            all,
            chosen: AtomicUsize::new(0),
        }
    }

    pub fn chosen(&self) -> &Endpoint {
        &self.all[self.chosen.load(Ordering::Relaxed)]
    }

    /// Asks all members, and chooses the leader if it is among them, or else the first that has a quorum.
    pub async fn choose(&self) -> Result<Answer, NoMember> {
        let (index, answer) = self.best().await?;
        self.chosen.store(index, Ordering::Relaxed);
        Ok(answer)
    }

    /// Whether another member than the chosen one would be chosen now.
    pub async fn has_better(&self) -> bool {
        let is_other = |(index, _)| index != self.chosen.load(Ordering::Relaxed);
        self.all.len() > 1 && self.best().await.is_ok_and(is_other)
    }

    async fn best(&self) -> Result<(usize, Answer), NoMember> {
        let ask = |endpoint| async move { Answer::ask(Endpoint::connect(endpoint).await?).await };
        let (mut best, mut failures) = (None::<(usize, Answer)>, Vec::new());
        for (index, answer) in join_all(self.all.iter().map(ask)).await.into_iter().enumerate() {
            let url = |index: usize| self.all[index].url.clone();
            match (answer, &best) {
                (Err(error), _) => failures.push((url(index), error)),
                (Ok(answer), Some((other, first))) if answer.cluster != first.cluster => {
                    return Err(NoMember::Mixed(url(*other), url(index)));
                }
                (Ok(answer), Some(_)) if !answer.is_leader => {}
                (Ok(answer), _) => best = Some((index, answer)),
            }
        }
        best.ok_or(NoMember::Silent(failures))
    }
}
