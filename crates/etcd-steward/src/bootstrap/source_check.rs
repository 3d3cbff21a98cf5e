//! Reads the sources of a recovery as a restore would, before any member is stopped for it. That takes longer than a
//! call, so each check runs in the background, once for each recovery.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::bail;
use etcd_backup::{
    catalog::{FindError, RestorePoint},
    verify::{Verdict, verify_snapshot},
};
use etcd_storage::validate::DatabaseSummary;
use service::error_chain;
use snapstore::SnapshotStore;
use steward_proto::v1::SourceCheck;
use tokio::{runtime::Handle, sync::Mutex, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{
    backup_source::catalog_of_etcd,
    expected_backups::{ExpectedBackups, admit},
    restore::{auth, rewind::rehearse},
};
use crate::member::MemberContext;

/// How long a caller waits for the result. Small sources need no second call.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest check of each source. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct SourceChecks {
    database: Arc<LatestCheck<(String, i64)>>,
    backups: Arc<LatestCheck<String>>,
    may_lose_auth: bool,
}

impl SourceChecks {
    /// `may_lose_auth`: whether the user accepts restored data without the authentication that the cluster had.
    pub fn new(may_lose_auth: bool) -> Self {
        Self {
            may_lose_auth,
            ..Self::default()
        }
    }

    pub async fn database(
        &self,
        recovery_uid: &str,
        data_dir: PathBuf,
        summary: DatabaseSummary,
    ) -> SourceCheck {
        let subject = (recovery_uid.to_owned(), summary.revision);
        self.database
            .result(subject, check_database(data_dir, summary))
            .await
    }

    pub async fn rehearsal(
        &self,
        recovery_uid: &str,
        context: MemberContext,
        store: Arc<SnapshotStore>,
        point: RestorePoint,
    ) -> SourceCheck {
        let check = Box::pin(rehearse(context, store, point));
        self.backups.result(recovery_uid.to_owned(), check).await
    }

    pub async fn backups(
        &self,
        recovery_uid: &str,
        store: Arc<SnapshotStore>,
        context: &MemberContext,
    ) -> SourceCheck {
        let check = check_backups(store, context.clone(), self.may_lose_auth);
        self.backups
            .result(recovery_uid.to_owned(), Box::pin(check))
            .await
    }
}

#[derive(Debug, Default)]
struct LatestCheck<Subject>(Mutex<Option<(Subject, CheckState)>>);

#[derive(Debug)]
enum CheckState {
    Running(AbortOnDropHandle<anyhow::Result<SourceCheck>>),
    Done(SourceCheck),
}

impl<Subject: PartialEq> LatestCheck<Subject> {
    /// Starts `check`, unless the latest one has the same subject. A check that fails is reported once, and forgotten.
    async fn result(
        &self,
        subject: Subject,
        check: impl Future<Output = anyhow::Result<SourceCheck>> + Send + 'static,
    ) -> SourceCheck {
        let mut latest = self.0.lock().await;
        latest.take_if(|(checked, _)| *checked != subject);
        let start = || CheckState::Running(AbortOnDropHandle::new(tokio::spawn(check)));
        let (_, state) = latest.get_or_insert_with(|| (subject, start()));
        let task = match state {
            CheckState::Running(task) => task,
            CheckState::Done(result) => return result.clone(),
        };
        let Ok(ended) = timeout(ANSWER_TIMEOUT, task).await else {
            return SourceCheck::default();
        };
        match ended.map_err(anyhow::Error::from).flatten() {
            Ok(result) => {
                *state = CheckState::Done(result.clone());
                result
            }
            Err(error) => {
                *latest = None;
                SourceCheck {
                    error: error_chain(&*error),
                    ..done()
                }
            }
        }
    }
}

fn done() -> SourceCheck {
    SourceCheck {
        done: true,
        ..SourceCheck::default()
    }
}

pub(super) async fn check_database(
    data_dir: PathBuf,
    summary: DatabaseSummary,
) -> anyhow::Result<SourceCheck> {
    let damage = tokio::task::spawn_blocking(move || summary.find_damage(&data_dir)).await??;
    Ok(match damage {
        Some(damage) => SourceCheck {
            damage: error_chain(&damage),
            ..done()
        },
        None => SourceCheck {
            revision: summary.revision,
            save_time: Some(summary.modified.into()),
            ..done()
        },
    })
}

/// Plans again without each snapshot that turns out to be damaged, until all snapshots of the plan are intact.
pub(super) async fn check_backups(
    store: Arc<SnapshotStore>,
    context: MemberContext,
    may_lose_auth: bool,
) -> anyhow::Result<SourceCheck> {
    let mut catalog = catalog_of_etcd(&store, &context.cluster.uid).await?;
    let mut verified = BTreeSet::new();
    'plan: loop {
        let chain = match catalog.find_plan(&store, &RestorePoint::Latest, true).await {
            Ok(plan) => plan.chain,
            Err(FindError::Plan(error)) => {
                return Ok(SourceCheck {
                    damage: error_chain(&error),
                    ..done()
                });
            }
            Err(FindError::Store(error)) => return Err(error.into()),
        };
        catalog.require_keys(&store, &chain)?;
        let snapshots: Vec<_> = catalog.snapshots(&chain).cloned().collect();
        for stored in &snapshots {
            if !verified.insert(stored.object.key.clone()) {
                continue;
            }
            match verify_snapshot(&store, stored, &Handle::current()).await? {
                Verdict::Intact { .. } => {}
                Verdict::Damaged { reason } => {
                    catalog.mark_damaged(&stored.name.to_string(), &reason);
                    continue 'plan;
                }
                Verdict::Unknown { reason, .. } => bail!("read {}: {reason}", stored.name),
            }
        }
        let base = catalog.manifest(&chain.base).filter(|_| !may_lose_auth);
        if let Some(stored) = base.and_then(|base| base.metadata.stored_auth()) {
            let newest = catalog.newest_auth(&store).await?;
            if let Some(refusal) = auth::refusal(stored, newest, context.connector.authenticates()) {
                return Ok(SourceCheck {
                    damage: refusal.to_string(),
                    authentication_lost: true,
                    ..done()
                });
            }
        }
        let gap = catalog.plan(&RestorePoint::Latest, false).err();
        let expected = ExpectedBackups::read(&context).await?;
        let foreign = expected.foreign(&store, &catalog, &chain).await?;
        let refused = admit(&context, foreign).await.err();
        let doubts: Vec<_> = refused
            .iter()
            .map(ToString::to_string)
            .chain(gap.map(|gap| gap.to_string()))
            .collect();
        return Ok(SourceCheck {
            revision: chain.end,
            save_time: snapshots
                .last()
                .map(|last| SystemTime::from(last.name.created_on).into()),
            full_snapshot: snapshots
                .first()
                .map(|full| full.name.to_string())
                .unwrap_or_default(),
            damage: doubts.join("; "),
            ..done()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_check_outlasts_its_call_and_only_results_are_kept() {
        let latest = LatestCheck::default();
        let slow = async {
            tokio::time::sleep(ANSWER_TIMEOUT * 3 / 2).await;
            Ok(done())
        };
        assert!(!latest.result(1, slow).await.done);
        for _ in 0..2 {
            assert_eq!(latest.result(1, async { bail!("down") }).await, done());
        }
        assert_eq!(latest.result(2, async { bail!("down") }).await.error, "down");
        assert_eq!(latest.result(2, async { Ok(done()) }).await, done());
    }
}
