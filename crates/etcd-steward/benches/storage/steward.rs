//! The commands of `etcd-steward` that are measured.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use etcd_storage::{bolt::Db, compression::Compression, dump, schema::MinorVersion};
use testkit::{
    etcd_server::{Etcd, binaries},
    s3_stub::{BUCKET, S3Stub},
};

use crate::measure::{Usage, measure};

/// A build of `etcd-steward`.
#[derive(Clone, Copy)]
pub(crate) struct Steward<'a> {
    program: &'a str,
    /// The folder for its temporary files.
    pub(crate) work: &'a Path,
    compression: Compression,
    /// The key with which it encrypts.
    key: Option<&'a Path>,
    /// The server through which it reaches the folder of the store.
    s3: Option<&'a S3Stub>,
}

impl<'a> Steward<'a> {
    pub(crate) fn new(program: &'a str, work: &'a Path, compression: Compression) -> Self {
        Self {
            program,
            work,
            compression,
            key: None,
            s3: None,
        }
    }

    pub(crate) fn with_key(self, key: &'a Path) -> Self {
        Self {
            key: Some(key),
            ..self
        }
    }

    pub(crate) fn through(self, s3: &'a S3Stub) -> Self {
        Self { s3: Some(s3), ..self }
    }

    pub(crate) fn snapshot(&self, etcd: &Etcd, store: &Path) -> Result<Usage> {
        fs::create_dir_all(store)?;
        let endpoints = format!("--endpoints=http://{}", etcd.endpoint());
        let compression = format!("--compression={}", self.compression);
        let usage = self.run(
            &[
                "snapshot",
                "--once",
                "--temp-dir",
                text(self.work),
                &endpoints,
                &compression,
            ],
            store,
        )?;
        with_stored_bytes(usage, store)
    }

    /// Restores, and compares the hash that etcd reported.
    pub(crate) fn restore(&self, store: &Path, hash: Option<u32>) -> Result<Usage> {
        let data_dir = self.work.join("steward");
        let usage = self.run(
            &["restore", "--keep-revision", "--data-dir", text(&data_dir)],
            store,
        )?;
        if let Some(expected) = hash {
            let found = dump::hash_kv(&Db::open(&data_dir.join("member/snap/db"))?)?;
            ensure!(found == expected, "the restored database is another one");
        }
        fs::remove_dir_all(data_dir)?;
        Ok(usage)
    }

    /// Restores as members do: raises the revision, which drops the history.
    pub(crate) fn restore_state(&self, store: &Path, flags: &[&str]) -> Result<Usage> {
        let data_dir = self.work.join("steward");
        let usage = self.run(
            &[
                &[
                    "restore",
                    "--bump-revision=1000000000",
                    "--data-dir",
                    text(&data_dir),
                ],
                flags,
            ]
            .concat(),
            store,
        )?;
        fs::remove_dir_all(data_dir)?;
        Ok(usage)
    }

    pub(crate) fn verify(&self, store: &Path) -> Result<Usage> {
        self.run(&["verify"], store)
    }

    pub(crate) fn prove(&self, store: &Path) -> Result<Usage> {
        self.run(
            &[
                "prove",
                "--etcd",
                text(&binaries(MinorVersion::V3_6).join("etcd")),
            ],
            store,
        )
    }

    /// Puts back the keys that `etcd` has lost since `revision`.
    pub(crate) fn restore_keys(&self, etcd: &Etcd, store: &Path, revision: i64) -> Result<Usage> {
        let (endpoints, point) = (
            format!("--endpoints=http://{}", etcd.endpoint()),
            format!("--at=rev:{revision}"),
        );
        self.keys(store, &["restore", "/registry/", &point, &endpoints, "--yes"])
    }

    pub(crate) fn list(&self, store: &Path) -> Result<Usage> {
        self.run(&["list"], store)
    }

    /// Copies the folder `source` into an empty store, and deletes the copy.
    pub(crate) fn copy(&self, source: &Path, store: &Path) -> Result<Usage> {
        let from = [
            "--source-store-provider=Local",
            "--source-store-container",
            text(source),
        ];
        let usage = self.run(&[&["copy"], &from[..]].concat(), store)?;
        fs::remove_dir_all(store.join("v2"))?;
        Ok(usage)
    }

    /// Fills the store of `s3` with the chain in `source` and a newer full snapshot, and has retention delete that chain.
    pub(crate) fn prune(&self, source: &Path, s3: &'a S3Stub, store: &Path) -> Result<Usage> {
        let folder = store.join("v2");
        fs::create_dir(&folder)?;
        for object in objects(source)? {
            fs::hard_link(&object, folder.join(object.file_name().context("no name")?))?;
        }
        self.compact_and_keep(store)?;
        let rules = ["--max-backups=1", "--delta-snapshot-retention-period=1s"];
        let usage = self.through(s3).run(&[&["prune"], &rules[..]].concat(), store)?;
        ensure!(objects(store)?.len() < 10, "the deltas weren't deleted");
        fs::remove_dir_all(folder)?;
        Ok(usage)
    }

    pub(crate) fn compact_and_keep(&self, store: &Path) -> Result<Usage> {
        self.run(&["compact", "--temp-dir", text(self.work)], store)
    }

    /// Compacts, and deletes the new snapshot.
    pub(crate) fn compact(&self, store: &Path) -> Result<Usage> {
        let before = objects(store)?;
        let usage = self.compact_and_keep(store)?;
        for object in objects(store)?.difference(&before) {
            fs::remove_file(object)?;
        }
        Ok(usage)
    }

    /// Compacts, and deletes all but the new snapshot.
    pub(crate) fn compact_for_good(&self, store: &Path) -> Result<()> {
        let before = objects(store)?;
        self.compact_and_keep(store)?;
        Ok(before.iter().try_for_each(fs::remove_file)?)
    }

    pub(crate) fn keys(&self, store: &Path, args: &[&str]) -> Result<Usage> {
        self.run(
            &[&["keys"], args, &["--temp-dir", text(self.work)]].concat(),
            store,
        )
    }

    pub(crate) fn run(&self, args: &[&str], store: &Path) -> Result<Usage> {
        // As in a pod.
        let mut command = vec!["MALLOC_ARENA_MAX=1".to_owned()];
        command.extend(
            self.s3
                .map(|s3| format!("AWS_APPLICATION_CREDENTIALS={}", s3.credentials())),
        );
        command.extend([self.program].iter().chain(args).map(|word| (*word).to_owned()));
        command.extend(self.key.map(|key| format!("--encryption-keys={}", key.display())));
        match self.s3 {
            Some(s3) => command.extend([
                "--store-provider=S3".to_owned(),
                format!("--store-container={BUCKET}"),
                format!("--store-endpoint=http://127.0.0.1:{}", s3.port),
                "--allow-http".to_owned(),
            ]),
            None => command.extend([
                "--store-provider=Local".to_owned(),
                format!("--store-container={}", store.display()),
            ]),
        }
        let before = self.s3.map_or(0, S3Stub::requests);
        let usage = measure("env", command.iter().map(String::as_str)).context("etcd-steward failed")?;
        Ok(Usage {
            requests: self.s3.map(|s3| s3.requests() - before),
            ..usage
        })
    }
}

pub(crate) fn with_stored_bytes(usage: Usage, store: &Path) -> Result<Usage> {
    let sizes = objects(store)?
        .into_iter()
        .map(|object| Ok(fs::metadata(object)?.len()));
    Ok(Usage {
        stored_bytes: Some(sizes.sum::<Result<_>>()?),
        ..usage
    })
}

fn objects(store: &Path) -> Result<BTreeSet<PathBuf>> {
    let entries = fs::read_dir(store.join("v2"))?;
    Ok(entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?)
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
