//! Chooses the member through which the steward reads a cluster that Druid doesn't run.
//!
//! All connections go to that one member. The client library would spread them over all, and a watch could then hang on a
//! member that is cut off, while other requests show a healthy cluster.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;

use super::{Endpoint, EndpointError, answer::Answer};

/// The members that a user has named. They aren't extended by the cluster's list, whose URLs may be meant for another network.
#[derive(Debug)]
pub struct Endpoints {
    all: Vec<Endpoint>,
    chosen: AtomicUsize,
}

/// Why no member can be chosen.
#[derive(Debug, thiserror::Error)]
pub enum NoMember {
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Silent(Vec<EndpointError>),
    #[error("{0} and {1} are members of different clusters: specify only endpoints of one cluster")]
    Mixed(String, String),
}

impl NoMember {
    pub fn is_login_refused(&self) -> bool {
        matches!(self, Self::Silent(failures) if failures.iter().any(EndpointError::is_login_refused))
    }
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
                (Err(error), _) => failures.push(self.all[index].diagnose(error)),
                (Ok(answer), Some((other, first))) if answer.cluster != first.cluster => {
                    return Err(NoMember::Mixed(url(*other), url(index)));
                }
                (Ok(answer), Some(_)) if !answer.is_leader => {}
                (Ok(answer), _) => best = Some((index, answer)),
            }
        }
        match best {
            Some(best) => Ok(best),
            // The diagnoses take time, and so run only here.
            None => Err(NoMember::Silent(join_all(failures).await)),
        }
    }
}
