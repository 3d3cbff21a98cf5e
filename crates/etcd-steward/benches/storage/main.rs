//! Compares restore, compaction and full snapshots of a large chain with etcd's own tools: time, CPU time and
//! peak memory. `just bench-storage [SIZE]` runs it; the last line of its output is one JSON object.
//! docs/reference/performance.md explains the variables that begin with `BENCH_`.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a program for people, which ends when something goes wrong"
)]

mod data;
mod deltas;
mod measure;
mod report;
mod steward;
mod values;
mod week;

use std::{env, fs, path::Path};

use anyhow::{Result, ensure};
use etcd_storage::{compression::Compression, schema::MinorVersion};
use testkit::{
    etcd_server::{Etcd, MemberAddress, binaries},
    machine::setting,
    s3_stub::{S3Fault, S3Stub},
};
use tokio::runtime::Runtime;

use self::{
    data::Data,
    measure::{Usage, measure},
    report::{Report, Row},
    steward::{Steward, text, with_stored_bytes},
    values::Values,
    week::Week,
};

const PARTS: &str = "snapshot,encryption,restore,keys,live,remote,large,week";

fn main() -> Result<()> {
    let args: Vec<String> = env::args().skip(1).filter(|arg| arg != "--bench").collect();
    if let [word, program @ ..] = args.as_slice()
        && word == measure::SUBCOMMAND
    {
        return measure::run(program);
    }
    let size = args.first().map_or(Ok(1.0), |size| size.parse())?;
    let work = tempfile::Builder::new().prefix("bench-storage-").tempdir()?;
    let baseline = env::var("BENCH_BASELINE").ok();
    let program = setting("BENCH_PROGRAM", env!("CARGO_BIN_EXE_etcd-steward").to_owned())?;
    let compression = setting("BENCH_COMPRESSION", Compression::default())?;
    let data = Data::new(
        work.path(),
        size,
        setting("BENCH_VALUES", Values::Kubernetes)?,
        compression,
    );
    let mut bench = Bench {
        current: Steward::new(&program, work.path(), compression),
        baseline: baseline
            .as_deref()
            .map(|program| Steward::new(program, work.path(), compression)),
        rounds: setting("BENCH_ROUNDS", 3)?,
        rows: Vec::new(),
    };
    let db_bytes = bench.run(&data, &setting("BENCH_PARTS", PARTS.to_owned())?)?;
    let rows = bench.rows;
    println!("{}", Report { size, db_bytes, rows });
    Ok(())
}

/// The name of a row, and what a build has to do for it.
type Case<'c> = (&'static str, &'c dyn Fn(Steward<'_>) -> Result<Usage>);

/// The name of a row, and the program with which the cases are compared.
type Yardstick<'c> = (&'static str, &'c dyn Fn() -> Result<Usage>);

struct Bench<'a> {
    current: Steward<'a>,
    baseline: Option<Steward<'a>>,
    /// Runs of each program, of which the fastest one counts.
    rounds: usize,
    rows: Vec<Row>,
}

impl Bench<'_> {
    /// Returns the size of the database.
    fn run(&mut self, data: &Data, parts: &str) -> Result<u64> {
        let has = |list: &str, part: &str| list.split(',').any(|one| one == part);
        ensure!(
            parts.split(',').all(|part| has(PARTS, part)),
            "BENCH_PARTS takes some of {PARTS}"
        );
        let source = self.current.work.join("source");
        let mut etcd = Etcd::start_unverified(MinorVersion::V3_6, &source, &MemberAddress::new("bench"));
        self.current.snapshot(&etcd, &data.day)?;
        data.load_base(&etcd)?;
        self.current.snapshot(&etcd, &data.store)?;
        data.load_more(&etcd)?;
        let hash = etcd.hash_kv().0;
        if has(parts, "snapshot") {
            self.full_snapshots(&etcd)?;
        }
        if has(parts, "encryption") {
            self.encryption(&etcd, hash)?;
        }
        etcd.snapshot(&data.whole);
        if has(parts, "live") {
            let put_back = |build: Steward<'_>| {
                data.delete_each_sixth(&etcd)?;
                build.restore_keys(&etcd, &data.store, data::base_of(&data.store)?)
            };
            self.compare(None, &[("keys_restore_of_a_sixth", &put_back)])?;
        }
        etcd.stop();
        fs::remove_dir_all(source)?;
        data.make_deltas()?;
        if has(parts, "restore") {
            self.restores(data, hash)?;
        }
        if has(parts, "keys") {
            self.keys(
                &data.store,
                ["keys_restore", "keys_top", "keys_log", "keys_get", "keys_diff"],
            )?;
            let many = data.make_many_keys(|store| self.current.compact_for_good(store))?;
            self.keys(
                &many,
                [
                    "many_keys_restore",
                    "many_keys_top",
                    "many_keys_log",
                    "many_keys_get",
                    "many_keys_diff",
                ],
            )?;
            self.compare(None, &[("many_keys_prove", &|build| build.prove(&many))])?;
            fs::remove_dir_all(many)?;
        }
        if has(parts, "week") {
            self.week(data)?;
        }
        if has(parts, "remote") {
            self.remote(data, hash)?;
        }
        if has(parts, "large") {
            let large = data.make_large()?;
            let cases: [Case<'_>; 2] = [
                ("large_restore", &|build| build.restore(&large, None)),
                ("large_compact", &|build| build.compact(&large)),
            ];
            self.compare(None, &cases)?;
        }
        Ok(fs::metadata(&data.whole)?.len())
    }

    /// Has the yardstick and the builds take turns, and adds their rows.
    fn compare(&mut self, yardstick: Option<Yardstick<'_>>, cases: &[Case<'_>]) -> Result<()> {
        let (mut peer, mut best) = (None, vec![[None; 2]; cases.len()]);
        for round in 0..self.rounds {
            if let Some((_, run)) = yardstick {
                peer = Some(run()?.best(peer));
            }
            for ((_, run), best) in cases.iter().zip(&mut best) {
                // A program is slower after one that has left the kernel much to clean up, so the order alternates.
                for index in [round % 2, 1 - round % 2] {
                    if let Some(build) = [Some(self.current), self.baseline][index] {
                        best[index] = Some(run(build)?.best(best[index]));
                    }
                }
            }
        }
        let row = |name: String, usage: Option<Usage>| usage.map(|usage| Row { name, usage, peer });
        self.rows
            .extend(yardstick.and_then(|(name, _)| row(name.to_owned(), peer)));
        for ((name, _), [current, baseline]) in cases.iter().zip(best) {
            self.rows.extend(row((*name).to_owned(), current));
            self.rows.extend(row(format!("{name}_baseline"), baseline));
        }
        Ok(())
    }

    /// `snapshot --once` beside `etcdctl snapshot save` with pigz.
    fn full_snapshots(&mut self, etcd: &Etcd) -> Result<()> {
        let (saved, store) = (self.current.work.join("saved.db"), self.current.work.join("full"));
        let command = format!(
            "{} --endpoints {} snapshot save {saved} && pigz {saved}",
            binaries(MinorVersion::V3_6).join("etcdctl").display(),
            etcd.endpoint(),
            saved = saved.display()
        );
        let save = || {
            let usage = measure("sh", ["-c", &command])?;
            let packed = saved.with_extension("db.gz");
            let stored_bytes = Some(fs::metadata(&packed)?.len());
            fs::remove_file(packed)?;
            Ok(Usage {
                stored_bytes,
                ..usage
            })
        };
        let snapshot = |build: Steward<'_>| {
            let usage = build.snapshot(etcd, &store)?;
            fs::remove_dir_all(&store)?;
            Ok(usage)
        };
        self.compare(
            Some(("etcdctl_save_and_pigz", &save)),
            &[("full_snapshot", &snapshot)],
        )
    }

    /// An encrypted full snapshot and its restore, beside plain ones.
    fn encryption(&mut self, etcd: &Etcd, hash: u32) -> Result<()> {
        let current = self.current;
        let [key, plain, encrypted] = ["key", "plain", "encrypted"].map(|name| current.work.join(name));
        fs::write(&key, testkit::age::new_key()?)?;
        let snapshot = |build: Steward<'_>, store: &Path| {
            if store.exists() {
                fs::remove_dir_all(store)?;
            }
            build.snapshot(etcd, store)
        };
        self.compare(
            Some(("plain_snapshot", &|| snapshot(current, &plain))),
            &[("encrypted_snapshot", &|build| {
                snapshot(build.with_key(&key), &encrypted)
            })],
        )?;
        self.compare(
            Some(("plain_restore", &|| current.restore(&plain, Some(hash)))),
            &[("encrypted_restore", &|build| {
                build.with_key(&key).restore(&encrypted, Some(hash))
            })],
        )?;
        Ok([plain, encrypted].iter().try_for_each(fs::remove_dir_all)?)
    }

    /// Restores and compaction of the chain, beside `etcdutl snapshot restore` of one full snapshot.
    fn restores(&mut self, data: &Data, hash: u32) -> Result<()> {
        let (etcdutl, data_dir) = (
            binaries(MinorVersion::V3_6).join("etcdutl"),
            self.current.work.join("etcdutl"),
        );
        let restore = || {
            let args = [
                "snapshot",
                "restore",
                text(&data.whole),
                "--data-dir",
                text(&data_dir),
            ];
            let usage = measure(text(&etcdutl), args)?;
            fs::remove_dir_all(&data_dir)?;
            Ok(usage)
        };
        let (from, to) = (
            format!("if={}", text(&data.whole)),
            format!("of={}", text(&data_dir)),
        );
        let write = || {
            let usage = measure("dd", [&from, &to, "bs=1M", "conv=fsync"])?;
            fs::remove_file(&data_dir)?;
            Ok(usage)
        };
        let cases: [Case<'_>; 5] = [
            ("disk_alone", &|_| write()),
            ("restore", &|build| build.restore(&data.store, Some(hash))),
            ("restore_state", &|build| build.restore_state(&data.store, &[])),
            ("compact", &|build| build.compact(&data.store)),
            ("verify", &|build| build.verify(&data.store)),
        ];
        self.compare(Some(("etcdutl_restore", &restore)), &cases)
    }

    /// The verbs of `keys` on all keys, beside a restore of the same chain.
    fn keys(&mut self, store: &Path, [restore, top, log, get, diff]: [&'static str; 5]) -> Result<()> {
        let (current, from) = (self.current, format!("--from={}", data::base_of(store)?));
        let cases: [Case<'_>; 4] = [
            (top, &|build| build.keys(store, &["top"])),
            (log, &|build| build.keys(store, &["log"])),
            (get, &|build| build.keys(store, &["get", &data::key(0)])),
            (diff, &|build| build.keys(store, &["diff", &from])),
        ];
        self.compare(Some((restore, &|| current.restore(store, None))), &cases)
    }

    /// The default retention of a week, and questions about what it keeps, in an S3 that takes 30 ms for each request.
    fn week(&mut self, data: &Data) -> Result<()> {
        let runtime = Runtime::new()?;
        let week = runtime.block_on(Week::make(data, self.current))?;
        let (store, s3) = (&week.store, runtime.block_on(S3Stub::start(&week.store))?);
        s3.set(S3Fault::Latency);
        println!(
            "a write is stored in {} bytes, and would take {} as JSON with zstd",
            week.bytes_per_write, week.json_bytes_per_write
        );
        let remote = self.current.through(&s3);
        let prune = |name: &str, flags: &[&str]| {
            let usage = with_stored_bytes(remote.run(&[&["prune"], flags].concat(), store)?, store)?;
            anyhow::Ok(Row {
                name: name.to_owned(),
                usage,
                peer: None,
            })
        };
        self.rows.push(prune("week_thin_out", &[])?);
        let thinnest = format!("--at={}", runtime.block_on(week.thinnest_time())?);
        let log = |build: Steward<'_>, args: &[&str]| {
            build
                .through(&s3)
                .run(&[&["objects", "log", "--namespace=shop"], args].concat(), store)
        };
        let cases: [Case<'_>; 4] = [
            ("week_log_of_a_secret", &|build| log(build, &["secret/db"])),
            ("week_find_a_deletion", &|build| {
                log(build, &["configmaps", "--deleted", "--since=16h"])
            }),
            ("week_list", &|build| build.through(&s3).list(store)),
            ("week_restore_of_thinnest_part", &|build| {
                build.through(&s3).restore_state(store, &[&thinnest])
            }),
        ];
        self.compare(None, &cases)?;
        self.rows.push(prune(
            "week_prune_a_day",
            &["--delta-snapshot-retention-period=144h"],
        )?);
        Ok(fs::remove_dir_all(store)?)
    }

    /// The chain, and a day of small deltas, from an S3 that takes 30 ms for each request.
    fn remote(&mut self, data: &Data, hash: u32) -> Result<()> {
        let runtime = Runtime::new()?;
        runtime.block_on(data.make_day())?;
        let chain = runtime.block_on(S3Stub::start(&data.store))?;
        let day = runtime.block_on(S3Stub::start(&data.day))?;
        chain.set(S3Fault::Latency);
        day.set(S3Fault::Latency);
        let copies = self.current.work.join("copies");
        fs::create_dir(&copies)?;
        let target = runtime.block_on(S3Stub::start(&copies))?;
        target.set(S3Fault::Latency);
        let cases: [Case<'_>; 7] = [
            ("remote_day_list", &|build| build.through(&day).list(&data.day)),
            ("remote_day_copy", &|build| {
                build.through(&target).copy(&data.day, &copies)
            }),
            ("remote_day_prune", &|build| {
                build.prune(&data.day, &target, &copies)
            }),
            ("remote_restore", &|build| {
                build.through(&chain).restore(&data.store, Some(hash))
            }),
            ("remote_day_restore_state", &|build| {
                build.through(&day).restore_state(&data.day, &[])
            }),
            ("remote_day_compact", &|build| {
                build.through(&day).compact(&data.day)
            }),
            ("remote_day_verify", &|build| {
                build.through(&day).verify(&data.day)
            }),
        ];
        self.compare(None, &cases)
    }
}
