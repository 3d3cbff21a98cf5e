//! Cleans up after a recovery that was interrupted between recording its new cluster and putting the data in place. If
//! that recovery is then aborted, the record would make all members wait for a cluster that never starts.

use std::path::Path;

use etcd_storage::validate::DatabaseSummary;

use super::RestoreError;
use crate::{
    etcd::hex_id,
    member::{MemberContext, cluster_record},
    volume::{self, recovery_mark},
};

/// Records the old cluster again, and deletes the restored data, if the volume names a cluster whose data still lies
/// unused beside the data directory. A recovery that is still ordered then restores again.
pub(in crate::bootstrap) async fn roll_back_record(context: &MemberContext) -> Result<(), RestoreError> {
    if !matches!(recovery_mark::read(&context.volume), Ok(Some(_))) {
        return Ok(());
    }
    let (identity, unused) = (context.identity(), volume::restored_path(&context.data_dir));
    let Some(new) = cluster_of(&unused) else {
        return Ok(());
    };
    let recorded = identity.recorded(&context.volume)?;
    let Some(old) = cluster_of(&context.data_dir).filter(|_| recorded.cluster_id == Some(new)) else {
        return Ok(());
    };
    context
        .status
        .update(|status| status.cluster_id = Some(old.clone()));
    if let Some(kubernetes) = &context.kubernetes {
        let reported = kubernetes.report_now(&context.status).await;
        reported.map_err(|error| RestoreError::Record(Box::new(error)))?;
    }
    // The volume is corrected after the EtcdMember, so that an interrupted rollback is detected and repeated.
    cluster_record::record_cluster(context, &old, &[recorded.previous_lineage])?;
    Ok(volume::remove(&unused)?)
}

fn cluster_of(data_dir: &Path) -> Option<String> {
    Some(hex_id(DatabaseSummary::read(data_dir)?.cluster_id?.0))
}

#[cfg(test)]
mod tests {
    use snapstore::lineage::Lineage;

    use super::*;
    use crate::bootstrap::restore::{record_cluster, tests::member_with_data};

    #[tokio::test]
    async fn a_cluster_that_never_started_is_forgotten() {
        let (volume, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let context = member_with_data(volume.path()).await;
        let unused = volume::restored_path(&context.data_dir);
        std::fs::rename(member_with_data(other.path()).await.data_dir, &unused).unwrap();
        let old = cluster_of(&context.data_dir);
        let lineage = Lineage::from_iter([old.as_deref().unwrap(), "b", "a"]);
        context
            .identity()
            .record_cluster(volume.path(), &lineage)
            .unwrap();
        recovery_mark::write(volume.path(), "u").unwrap();
        record_cluster(&context, &cluster_of(&unused).unwrap(), &[], None)
            .await
            .unwrap();

        roll_back_record(&context).await.unwrap();
        assert_eq!(
            context.identity().recorded(volume.path()).unwrap().lineage,
            lineage
        );
        assert_eq!(context.status.read(|status| status.cluster_id.clone()), old);
        assert_eq!(context.identity().recorded_cluster(volume.path()).unwrap(), old);
        assert!(!unused.exists());
    }
}
