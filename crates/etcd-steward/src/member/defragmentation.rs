//! `lastDefragmentation` of members. One steward defragments all of them, and tells the steward of each how it went.

use std::time::Duration;

use anyhow::Context as _;
use api::{
    defragmentation::reason,
    quantity,
    v1alpha1::{Defragmentation, DefragmentationStatus, EtcdMemberStatus},
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use steward_proto::v1::{RecordDefragmentationRequest, maintenance_service_client::MaintenanceServiceClient};
use tokio::time::timeout;
use tracing::info;

use super::{context::MemberContext, peer_stewards::connect};

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// For so long after a reported defragmentation, the monitor may still notice that the file has shrunk.
const NOTICE_TIME: Duration = Duration::from_mins(1);

/// Asks the defragmented member's steward to record the result. A steward that is unreachable
/// still notices that the file has shrunk.
pub async fn report(context: &MemberContext, request: RecordDefragmentationRequest) {
    let member = request.member.clone();
    if member == context.member.name {
        context.status.update(|status| record(status, &request));
    } else if let Err(error) = send(context, request).await {
        let error = format!("{error:#}");
        info!(
            member,
            error,
            "failed to report the defragmentation to the member's steward, which records it in the \
                 member's status"
        );
    }
}

async fn send(context: &MemberContext, request: RecordDefragmentationRequest) -> anyhow::Result<()> {
    let member = context
        .other_members()
        .find(|member| member.name == request.member);
    let member = member.context("the member isn't in the configuration")?;
    let sending = async {
        let mut client = MaintenanceServiceClient::new(connect(context, member).await?);
        client.record_defragmentation(request).await?;
        Ok(())
    };
    timeout(REPORT_TIMEOUT, sending).await?
}

/// Records a defragmentation in the status. Long texts are cut, because the API server would refuse the whole status.
pub fn record(status: &mut EtcdMemberStatus, request: &RecordDefragmentationRequest) {
    let time = |time: prost_types::Timestamp| Timestamp::from_second(time.seconds).ok().map(Time);
    let [before, after] = [request.db_size_before_bytes, request.db_size_after_bytes]
        .map(|size| u64::try_from(size).unwrap_or(0));
    let (outcome, message) = if request.error.is_empty() {
        let reclaimed = quantity::from_bytes(before.saturating_sub(after));
        (
            DefragmentationStatus::Succeeded,
            format!("{} reclaimed", reclaimed.0),
        )
    } else {
        (DefragmentationStatus::Failed, format!("{:.1000}", request.error))
    };
    status.last_defragmentation = Some(Defragmentation {
        status: outcome,
        reason: Some(format!("{:.128}", request.reason)),
        message: Some(message),
        start_time: request.start_time.and_then(time),
        end_time: request.end_time.and_then(time),
        initial_db_size: Some(quantity::from_bytes(before)),
        final_db_size: request.error.is_empty().then(|| quantity::from_bytes(after)),
    });
}

/// Records that the database file has shrunk, unless a reported defragmentation explains that.
pub(super) fn record_shrinking(status: &mut EtcdMemberStatus, before: u64, after: u64, now: Time) {
    let explains = |last: &Defragmentation| {
        let size = quantity::bytes(last.final_db_size.as_ref()?).ok()?;
        let age = now.0.duration_since(last.end_time.as_ref()?.0).unsigned_abs();
        Some(last.start_time.is_some() && size < before && age < NOTICE_TIME)
    };
    if status.last_defragmentation.as_ref().and_then(explains) == Some(true) {
        return;
    }
    status.last_defragmentation = Some(Defragmentation {
        status: DefragmentationStatus::Succeeded,
        reason: Some(reason::EXTERNAL.to_owned()),
        message: Some(
            "the member was probably defragmented outside of Druid: the database file has shrunk, and no \
             steward has reported a defragmentation"
                .to_owned(),
        ),
        start_time: None,
        end_time: Some(now),
        initial_db_size: Some(quantity::from_bytes(before)),
        final_db_size: Some(quantity::from_bytes(after)),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shrinking_file_replaces_only_records_that_do_not_explain_it() {
        for (error, before, second, expected) in [
            ("", 900, 2, reason::SCHEDULED),
            ("", 900, 600, reason::EXTERNAL),
            ("", 500, 2, reason::EXTERNAL),
            ("the disk is full", 900, 2, reason::EXTERNAL),
        ] {
            let request = RecordDefragmentationRequest {
                member: "main-0".to_owned(),
                reason: reason::SCHEDULED.to_owned(),
                start_time: Some(prost_types::Timestamp::default()),
                end_time: Some(prost_types::Timestamp::default()),
                db_size_before_bytes: 900,
                db_size_after_bytes: 500,
                error: error.to_owned(),
            };
            let mut status = EtcdMemberStatus::default();
            record(&mut status, &request);
            record_shrinking(
                &mut status,
                before,
                before - 400,
                Time(Timestamp::from_second(second).unwrap()),
            );
            let found = status.last_defragmentation.unwrap().reason.unwrap();
            assert_eq!(found, expected, "{error:?} {before} {second}");
        }
    }
}
