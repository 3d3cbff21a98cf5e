//! Two kube-apiservers share an Etcd, and one of them is rewound by the steps of docs/usage/keys.md.

use std::{collections::BTreeMap, convert::Infallible, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use api::v1alpha1::{Etcd, EtcdOpsTask, EtcdUser};
use e2e::{
    TestNamespace,
    api_server::GARBAGE_COLLECTOR,
    namespace::{has, run},
    users::user,
};
use etcd_client::{Client, GetOptions, Txn, TxnOp};
use k8s_openapi::api::core::v1::{ConfigMap, Event, Secret};
use kube::{
    ResourceExt as _,
    api::{DeleteParams, ListParams},
};
use serde_json::json;
use testkit::eventually::eventually;
use tokio::time::sleep;

use super::{create, mount, start, start_api_server, with_certificate};
use crate::druidctl::Druidctl;

/// Enough later keys for a restore that lasts several seconds.
const LATER_KEYS: usize = 20_000;

/// The tenant's keys with their values and leases, and the revision at which they were read.
async fn keys(client: &Client) -> Result<(BTreeMap<Vec<u8>, (Vec<u8>, i64)>, i64)> {
    let mut kv = client.kv_client().max_decoding_message_size(usize::MAX);
    let all = kv.get("/a/", Some(GetOptions::new().with_prefix())).await?;
    let keys = all
        .kvs()
        .iter()
        .map(|kv| (kv.key().to_vec(), (kv.value().to_vec(), kv.lease())));
    Ok((keys.collect(), all.header().context("a header")?.revision()))
}

/// The tenant's objects of three kinds, with their UIDs and contents.
async fn objects(guest: &TestNamespace) -> Result<Vec<String>> {
    let all = ListParams::default();
    let maps = guest.api::<ConfigMap>().list(&all).await?.into_iter();
    let secrets = guest.api::<Secret>().list(&all).await?.into_iter();
    let events = guest.api::<Event>().list(&all).await?.into_iter();
    let maps = maps.map(|map| format!("{} {:?} {:?}", map.name_any(), map.uid(), map.data));
    let others = secrets
        .map(|secret| secret.metadata)
        .chain(events.map(|event| event.metadata));
    Ok(maps
        .chain(others.map(|meta| format!("{:?} {:?}", meta.name, meta.uid)))
        .collect())
}

/// Creates a ConfigMap that owns a Secret, and an Event, whose key has a lease.
async fn add_objects(guest: &TestNamespace, name: &str) -> Result<()> {
    let manifest = |kind| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
    let owner: ConfigMap = guest.apply(&manifest("ConfigMap")).await?;
    let (mut secret, mut event) = (manifest("Secret"), manifest("Event"));
    let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner.uid()});
    secret["metadata"]["ownerReferences"] = json!([reference]);
    event["involvedObject"] = json!({"namespace": guest.name});
    guest.apply::<Secret>(&secret).await?;
    guest.apply::<Event>(&event).await.map(drop)
}

async fn kill_the_steward_while_it_writes(ns: &TestNamespace) -> Result<()> {
    let writer = async || {
        let tasks = ns.api::<EtcdOpsTask>().list(&ListParams::default()).await?;
        let writing = tasks.iter().map(|task| json!(task.status)).find(|status| {
            status["state"] == "InProgress" && status.to_string().contains("writing the keys")
        });
        let operation = writing.context("no task writes")?.to_string();
        let pods = ["t1-0", "t1-1", "t1-2"];
        pods.into_iter()
            .find(|pod| operation.contains(pod))
            .context("a steward")
    };
    ns.signal(eventually(writer).await?, "etcd-steward", "KILL").await
}

async fn rewind_and_undo(ns: &TestNamespace, secret: &Path, url: &str) -> Result<()> {
    let (ctl, mut client) = (Druidctl(ns), with_certificate(secret, url).await?);
    let objects_after_a_start = async || {
        let (mut server, guest) = start_api_server(secret, url, "a").await?;
        server.start_controllers(&[GARBAGE_COLLECTOR])?;
        // The collector has looked at all objects once it has deleted this one.
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "none", "uid": "0"});
        let orphan = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "orphan", "ownerReferences": [owner]}});
        guest.apply::<Secret>(&orphan).await?;
        guest.wait_until_deleted::<Secret>("orphan").await?;
        objects(&guest).await
    };
    let (server, guest) = start_api_server(secret, url, "a").await?;
    for name in ["kept", "edited", "deleted"] {
        add_objects(&guest, name).await?;
    }
    let (objects_then, (keys_then, point)) = (objects(&guest).await?, keys(&client).await?);
    guest
        .api::<Secret>()
        .delete("deleted", &DeleteParams::default())
        .await?;
    guest
        .api::<ConfigMap>()
        .delete("deleted", &DeleteParams::default())
        .await?;
    guest
        .api::<Event>()
        .delete("deleted", &DeleteParams::default())
        .await?;
    let edit =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "edited"}, "data": {"a": "b"}});
    guest.apply::<ConfigMap>(&edit).await?;
    add_objects(&guest, "later").await?;
    let objects_now = objects(&guest).await?;
    drop(server);

    let rewind = format!("keys restore t1 /a/ --exact --at rev:{point}");
    ctl.converse(
        &rewind,
        "y\n",
        2,
        "stop the controllers of that cluster, and its API servers",
    )
    .await?;
    for is_interrupted in [false, true] {
        let later: Vec<_> = (0..LATER_KEYS)
            .map(|key| TxnOp::put(format!("/a/later/{key}"), "", None))
            .collect();
        for puts in later.chunks(100).filter(|_| is_interrupted) {
            client.txn(Txn::new().and_then(puts)).await?;
        }
        let (keys_now, before) = keys(&client).await?;
        let restore = ctl.converse(&rewind, "t1\n", 0, "To undo it, run `druidctl keys restore");
        if is_interrupted {
            tokio::try_join!(restore, kill_the_steward_while_it_writes(ns))?;
        } else {
            restore.await?;
        }
        ensure!(
            keys(&client).await?.0 == keys_then,
            "the keys aren't those of the point"
        );
        ensure!(objects_after_a_start().await? == objects_then);

        ctl.prints(
            &format!("keys restore t1 /a/ --exact --at rev:{before} --yes"),
            "Succeeded",
        )
        .await?;
        ensure!(keys(&client).await?.0 == keys_now, "the rewind isn't undone");
        ensure!(objects_after_a_start().await? == objects_now);
    }
    Ok(())
}

/// Fails with the first write that does.
async fn write(neighbor: &TestNamespace, written: &mut usize) -> Result<Infallible> {
    loop {
        let names = create(neighbor, &format!("written-{written}")).await?;
        *written += 1;
        ensure!(
            names.len() == *written,
            "{} of {written} writes are left",
            names.len()
        );
        sleep(Duration::from_millis(300)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Druid in the dev cluster"]
async fn one_tenant_is_rewound_and_its_neighbor_notices_nothing() -> Result<()> {
    run("tenant-rewind", |ns| async move {
        let folder = tempfile::tempdir()?;
        for name in ["a", "b"] {
            ns.apply::<EtcdUser>(&user(name, "Certificate")).await?;
        }
        let (_, url) = start(&ns, 3).await?;
        ns.wait_until("t1", "be backed up", |etcd: &Etcd| has(etcd, "BackupReady"))
            .await?;
        let (_server, neighbor) = start_api_server(&mount(&ns, "b", folder.path()).await?, &url, "b").await?;
        let (secret, mut written) = (mount(&ns, "a", folder.path()).await?, 0);
        tokio::select! {
            rewound = Box::pin(rewind_and_undo(&ns, &secret, &url)) => rewound?,
            Err(error) = Box::pin(write(&neighbor, &mut written)) => return Err(error),
        }
        eprintln!("none of the neighbor's {written} writes has failed");
        Ok(())
    })
    .await
}
