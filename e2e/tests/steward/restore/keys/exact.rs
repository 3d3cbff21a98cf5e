//! An exact restore makes a prefix what it was, and touches nothing beside it.

use anyhow::{Context as _, Result, ensure};
use etcd_client::{PutOptions, Txn, TxnOp};
use steward_proto::v1::RestoreKeysRequest;
use testkit::{
    eventually::eventually,
    rig::{Rig, Setup, put_key},
};

use super::{consent, contents, counts, expect_refusal, lose, request, restore};

fn exact(prefix: &str, revision: i64) -> RestoreKeysRequest {
    RestoreKeysRequest {
        exact: true,
        ..request(prefix, revision)
    }
}

#[tokio::test]
async fn later_keys_go_and_lasting_leases_come_back() -> Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    let (steward, mut client) = (&rig.members[0], rig.client().await?);
    let (lasting, ended) = (
        client.lease_grant(600, None).await?.id(),
        client.lease_grant(600, None).await?.id(),
    );
    let with = |lease| Some(PutOptions::new().with_lease(lease));
    client.put("/a/lasting", "old", with(lasting)).await?;
    client.put("/a/ended", "old", with(ended)).await?;
    put_key(&mut client, "/a/has-lease", "old").await?;
    let point = put_key(&mut client, "/a/same", "old").await?;
    client.lease_revoke(ended).await?;
    client.delete("/a/lasting", None).await?;
    client.put("/a/has-lease", "new", with(lasting)).await?;
    client.put("/a/later-with-lease", "new", with(lasting)).await?;
    let mut before = 0;
    for key in ["/a", "/a/", "/a/edited-after", "/a/z", "/a0"] {
        before = put_key(&mut client, key, "new").await?;
    }
    rig.wait_until_stored(before).await?;
    let present = contents(&mut client).await?;

    let agreed = consent(steward, exact("/a/", point)).await?;
    let of_other_mode = RestoreKeysRequest {
        exact: false,
        overwrite: true,
        ..agreed.clone()
    };
    expect_refusal(steward, &of_other_mode, "setting overwrite or exact").await?;
    for key in ["/a/edited-after", "/a/unseen"] {
        put_key(&mut client, key, "newest").await?;
    }
    // The second attempt finds nothing to do, and reports the same numbers.
    for _ in 0..2 {
        let result = restore(steward, &agreed).await?;
        ensure!(counts(&result) == [1, 1, 1, 0, 1, 2], "{result:?}");
        ensure!(
            result.deleted.as_ref().map(|group| group.count) == Some(3),
            "{result:?}"
        );
    }
    let rewound = contents(&mut client).await?;
    let expected =
        "/a=new /a/edited-after=newest /a/has-lease=old /a/lasting=old /a/same=old /a/unseen=newest /a0=new";
    ensure!(rewound == expected, "{rewound}");
    for (key, lease) in [("/a/lasting", lasting), ("/a/has-lease", 0)] {
        ensure!(client.get(key, None).await?.kvs()[0].lease() == lease, "{key}");
    }

    restore(steward, &consent(steward, exact("/a/", before)).await?).await?;
    ensure!(contents(&mut client).await? == present, "it isn't undone");
    Ok(())
}

#[tokio::test]
async fn thousands_of_later_keys_go_from_between_and_around_the_stored_ones() -> Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    let (steward, mut client) = (&rig.members[0], rig.client().await?);
    let empty = put_key(&mut client, "/b/neighbor", "").await?;
    let mut put = async |keys: Vec<usize>| {
        let puts: Vec<_> = keys
            .iter()
            .map(|key| TxnOp::put(format!("/a/{key:05}"), "", None))
            .collect();
        for puts in puts.chunks(100) {
            client.txn(Txn::new().and_then(puts)).await?;
        }
        put_key(&mut client, "/b/neighbor", "").await
    };
    let point = put((1000..2000).step_by(5).collect()).await?;
    rig.wait_until_stored(put((0..4000).collect()).await?).await?;
    for (revision, deleted, left) in [(point, 3800, 200), (empty, 200, 0)] {
        let result = restore(steward, &consent(steward, exact("/a/", revision)).await?).await?;
        ensure!(
            result.deleted.as_ref().map(|group| group.count) == Some(deleted),
            "{result:?}"
        );
        ensure!(steward.count_keys("/a/").await? == left && steward.count_keys("/b/").await? == 1);
    }
    expect_refusal(steward, &exact("/a/", empty), "no key had this prefix").await
}

#[tokio::test]
async fn a_key_that_a_client_deletes_after_it_has_come_back_is_reported() -> Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    let (revision, steward) = (lose(&rig, 12_800, 10).await?, &rig.members[0]);
    let agreed = consent(steward, exact("/lost/", revision)).await?;
    let collector = eventually(async || {
        ensure!(
            steward
                .client()
                .await?
                .delete("/lost/00000", None)
                .await?
                .deleted()
                == 1
        );
        Ok(())
    });
    let (result, ()) = tokio::try_join!(restore(steward, &agreed), collector)?;
    ensure!(result.changed.context("a changed key")?.names == ["/lost/00000"]);
    Ok(())
}

#[tokio::test]
async fn a_single_key_leaves_the_keys_that_begin_with_it_alone() -> anyhow::Result<()> {
    let rig = Rig::start(Setup::single()).await?;
    let (steward, mut client) = (&rig.members[0], rig.client().await?);
    put_key(&mut client, "/db-admin", vec![1]).await?;
    let revision = put_key(&mut client, "/db", vec![1]).await?;
    rig.wait_until_stored(revision).await?;
    for key in ["/db", "/db-admin", "/db-later"] {
        put_key(&mut client, key, vec![2]).await?;
    }
    let single = RestoreKeysRequest {
        key: "/db".to_owned(),
        ..exact("", revision)
    };
    restore(steward, &consent(steward, single).await?).await?;
    for (key, value) in [("/db", [1]), ("/db-admin", [2]), ("/db-later", [2])] {
        assert_eq!(client.get(key, None).await?.kvs()[0].value(), value, "{key}");
    }
    Ok(())
}
