//! Keys come back from the backups into a running cluster. The tests call the steward, as the opstask-controller does.

mod exact;
mod interruptions;
mod limits;

use std::fs;

use anyhow::{Context as _, bail, ensure};
use api::steward::KeyNames;
use etcd_client::{Client, ConnectOptions, DeleteOptions, GetOptions, PutOptions, Txn, TxnOp};
use steward_proto::v1::{
    KeyGroup, RestoreKeysRequest, RestoreKeysResult, RestorePoint, keys_service_client::KeysServiceClient,
    operation,
};
use testkit::{
    member::{Member, run_steward},
    rig::{Rig, Setup, put_key, revisions},
};
use tonic::Status;

fn request(prefix: &str, revision: i64) -> RestoreKeysRequest {
    RestoreKeysRequest {
        prefix: prefix.to_owned(),
        point: Some(RestorePoint {
            revision: Some(revision),
            ..RestorePoint::default()
        }),
        ..RestoreKeysRequest::default()
    }
}

async fn restore(member: &Member, request: &RestoreKeysRequest) -> anyhow::Result<RestoreKeysResult> {
    let mut steward = KeysServiceClient::connect(member.api_url()).await?;
    let operation = steward
        .restore_keys(request.clone())
        .await?
        .into_inner()
        .operation;
    match operation.and_then(|operation| operation.result) {
        Some(operation::Result::RestoreKeys(result)) => Ok(*result),
        other => bail!("{other:?}"),
    }
}

/// Checks that the steward refuses for good, with a text.
async fn expect_refusal(member: &Member, request: &RestoreKeysRequest, text: &str) -> anyhow::Result<()> {
    let answer = restore(member, request).await;
    let status = answer
        .as_ref()
        .err()
        .and_then(|error| error.downcast_ref::<Status>());
    ensure!(
        status.is_some_and(
            |status| status.code() == tonic::Code::FailedPrecondition && status.message().contains(text)
        ),
        "no refusal with {text:?}: {answer:?}"
    );
    Ok(())
}

/// Makes a preview, and returns the request that consents to it.
async fn consent(member: &Member, request: RestoreKeysRequest) -> anyhow::Result<RestoreKeysRequest> {
    Ok(RestoreKeysRequest {
        consent: restore(member, &request).await?.preview,
        ..request
    })
}

/// The counts of the created, overwritten, identical, different, leased and changed keys.
fn counts(result: &RestoreKeysResult) -> [i64; 6] {
    groups(result).map(|group| group.count)
}

fn groups(result: &RestoreKeysResult) -> [KeyGroup; 6] {
    [
        &result.created,
        &result.overwritten,
        &result.identical,
        &result.different,
        &result.leased,
        &result.changed,
    ]
    .map(|group| group.clone().unwrap_or_default())
}

/// Writes keys under `/lost/`, waits until they are stored, and deletes them. Returns the revision that has them.
async fn lose(rig: &Rig, keys: usize, bytes: usize) -> anyhow::Result<i64> {
    let (mut client, mut revision) = (rig.client().await?, 0);
    let puts: Vec<_> = (0..keys)
        .map(|key| TxnOp::put(format!("/lost/{key:05}"), vec![7; bytes], None))
        .collect();
    for puts in puts.chunks(100) {
        let written = client.txn(Txn::new().and_then(puts)).await?;
        revision = written.header().context("a header")?.revision();
    }
    rig.wait_until_stored(revision).await?;
    client
        .delete("/lost/", Some(DeleteOptions::new().with_prefix()))
        .await?;
    Ok(revision)
}

async fn contents(client: &mut Client) -> anyhow::Result<String> {
    let all = client.get("/", Some(GetOptions::new().with_prefix())).await?;
    let pairs = all
        .kvs()
        .iter()
        .map(|kv| format!("{}={}", kv.key().escape_ascii(), kv.value().escape_ascii()));
    Ok(pairs.collect::<Vec<_>>().join(" "))
}

/// Has each kind of key, with the preview made.
async fn damaged(rig: &Rig, overwrite: bool) -> anyhow::Result<RestoreKeysRequest> {
    let mut client = rig.client().await?;
    let lease = Some(PutOptions::new().with_lease(client.lease_grant(600, None).await?.id()));
    client.put("/a/had-lease", "old", lease.clone()).await?;
    client.put(*b"/a/gone\xff\n", "old", None).await?;
    let mut revision = 0;
    for key in [
        "/a/back",
        "/a/blinks",
        "/a/edited",
        "/a/goes",
        "/a/has-lease",
        "/a/other",
        "/a/same",
        "/b/gone",
    ] {
        revision = put_key(&mut client, key, "old").await?;
    }
    rig.wait_until_reported(revision).await?;
    for key in [
        &b"/a/had-lease"[..],
        b"/a/gone\xff\n",
        b"/a/back",
        b"/a/blinks",
        b"/b/gone",
    ] {
        client.delete(key, None).await?;
    }
    client.put("/a/has-lease", "new", lease).await?;
    for key in ["/a/edited", "/a/later", "/a/other"] {
        put_key(&mut client, key, "new").await?;
    }
    let (before, mut request) = (rig.hash().await?, request("/a/", revision));
    request.overwrite = overwrite;
    let preview = restore(&rig.members[0], &request).await?;
    let expected = if overwrite {
        [3, 2, 2, 0, 2, 0]
    } else {
        [3, 0, 2, 2, 2, 0]
    };
    ensure!(counts(&preview) == expected, "{preview:?}");
    ensure!(rig.hash().await? == before, "the preview has written");
    for key in ["/a/back", "/a/blinks", "/a/edited"] {
        put_key(&mut client, key, "newest").await?;
    }
    for key in ["/a/blinks", "/a/goes"] {
        client.delete(key, None).await?;
    }
    request.consent = preview.preview;
    Ok(request)
}

async fn check_restore(rig: &Rig, request: &RestoreKeysRequest) -> anyhow::Result<()> {
    let result = restore(&rig.members[0], request).await?;
    let (written, kept, other) = if request.overwrite {
        (1, 0, "old")
    } else {
        (0, 1, "new")
    };
    ensure!(counts(&result) == [1, written, 1, kept, 2, 4], "{result:?}");
    let [created, .., changed] = groups(&result);
    ensure!(created.names == [r"/a/gone\xff\x0a"], "{created:?}");
    ensure!(
        changed.names == ["/a/back", "/a/blinks", "/a/edited", "/a/goes"],
        "{changed:?}"
    );
    // This is how druidctl learns the names.
    let socket = rig.members[0].volume().with_file_name("run/steward.sock");
    let printed = run_steward(&["key-names", &format!("--socket={}", socket.display())])?;
    let kept: KeyNames = serde_json::from_slice(&printed.stdout)?;
    ensure!(
        kept.created == created.names && kept.changed == changed.names,
        "{kept:?}"
    );
    let found = contents(&mut rig.client().await?).await?;
    let expected = format!(
        r"/a/back=newest /a/edited=newest /a/gone\xff\n=old /a/has-lease=new /a/later=new /a/other={other} /a/same=old"
    );
    ensure!(found == expected, "{found}");
    Ok(())
}

#[tokio::test]
async fn missing_keys_come_back_and_what_changed_after_the_preview_stays() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    let request = damaged(&rig, false).await?;
    for (other, text) in [
        (
            RestoreKeysRequest {
                overwrite: true,
                ..request.clone()
            },
            "doesn't match the preview that",
        ),
        (
            RestoreKeysRequest {
                prefix: "/".to_owned(),
                ..request.clone()
            },
            "doesn't match the preview that",
        ),
        (self::request("/c/", 2), "no key had this prefix"),
        (self::request("/a/", 999), "read the backups"),
    ] {
        expect_refusal(&rig.members[0], &other, text).await?;
    }
    check_restore(&rig, &request).await
}

#[tokio::test]
async fn the_backups_tell_the_deletions_that_etcd_has_compacted() -> anyhow::Result<()> {
    let rig = Rig::start(Setup {
        etcd: "3.5",
        ..Setup::single()
    })
    .await?;
    let request = damaged(&rig, true).await?;
    let mut client = rig.client().await?;
    rig.take_full_snapshot().await?;
    rig.compact(put_key(&mut client, "elsewhere", "").await?).await?;
    check_restore(&rig, &request).await
}

#[tokio::test]
async fn a_gap_in_both_histories_ends_the_consent() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    let (mut client, revision) = (rig.client().await?, rig.put("/a/", 1).await?);
    rig.wait_until_reported(revision).await?;
    let request = consent(&rig.members[0], request("/a/", revision)).await?;
    client.delete("/a/0", None).await?;
    let last = rig.put("elsewhere", 2).await?;
    rig.wait_until_reported(last).await?;
    rig.compact(last).await?;
    rig.take_full_snapshot().await?;
    for delta in rig
        .snapshots()?
        .iter()
        .filter(|name| revisions(name).0 > revision)
    {
        fs::remove_file(rig.store().join("v2").join(delta))?;
    }
    expect_refusal(
        &rig.members[0],
        &request,
        "it isn't known what clients have deleted",
    )
    .await?;
    ensure!(contents(&mut client).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_restore_of_the_cluster_ends_the_consent() -> anyhow::Result<()> {
    let mut rig = Rig::start(Setup::single()).await?;
    let revision = lose(&rig, 3, 10).await?;
    let earlier = consent(&rig.members[0], request("/lost/", revision)).await?;
    rig.wait_until_reported(revision + 1).await?;
    rig.lose_all_volumes().await?;
    expect_refusal(&rig.members[0], &earlier, "has replaced the data since").await?;
    // The backups of the replaced cluster still have the keys. Those of the new one say that it was replaced.
    let written = put_key(&mut rig.client().await?, "/new", "").await?;
    rig.wait_until_stored(written).await?;
    let later = consent(&rig.members[0], request("/lost/", revision)).await?;
    let warnings = restore(&rig.members[0], &request("/lost/", revision))
        .await?
        .warnings;
    ensure!(
        warnings
            .iter()
            .any(|warning| warning.contains("abandoned the timeline")),
        "{warnings:?}"
    );
    ensure!(counts(&restore(&rig.members[0], &later).await?) == [3, 0, 0, 0, 0, 0]);
    // A picked timeline is never exchanged for one that has the revision.
    let in_timeline_of = |consented: &RestoreKeysRequest| {
        let mut request = request("/lost/", revision);
        request.point.get_or_insert_default().timeline = consented
            .consent
            .as_ref()
            .map(|preview| preview.cluster_id.clone());
        request
    };
    restore(&rig.members[0], &in_timeline_of(&earlier)).await?;
    expect_refusal(
        &rig.members[0],
        &in_timeline_of(&later),
        "its history is compacted, and begins after",
    )
    .await
}

#[tokio::test]
async fn all_keys_come_back_with_authentication() -> anyhow::Result<()> {
    let rig = Rig::start_with_authentication(Setup::single()).await?;
    let (member, root) = (&rig.members[0], ConnectOptions::new().with_user("root", "secret"));
    let mut client = Client::connect([member.client_url()], Some(root)).await?;
    put_key(&mut client, "/a", "old").await?;
    let revision = put_key(&mut client, "/b", "old").await?;
    rig.wait_until_stored(revision).await?;
    client.delete("/a", None).await?;
    let request = consent(member, request("", revision)).await?;
    client.delete("/b", None).await?;
    ensure!(counts(&restore(member, &request).await?) == [1, 0, 0, 0, 0, 1]);
    ensure!(contents(&mut client).await? == "/a=old");
    Ok(())
}
