//! All that reads snapshots comes to the same verdict about damage. The table of all kinds of damage is a
//! page of the documentation.

use std::{env, fmt::Write as _, fs, io::Write as _, path::Path};

use etcd_backup::full::{FullError, spool};
use etcd_storage::{
    compression::{Compression, Decoder, Encoder},
    full::Scanner,
    verify,
};

use crate::{
    common::program::{CommandOutput, on, restore},
    image::{Image, PAGE, REVISION, delta, record, with_hash},
};

const DOCS_PAGE: &str = "../../docs/reference/damage.md";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Intact,
    /// Intact, with a warning.
    Warning,
    Damaged,
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Self::Intact => "intact",
            Self::Warning => "warning",
            Self::Damaged => "damaged",
        }
    }
}

/// What is damaged.
enum Damage {
    /// The bytes of the full snapshot, uncompressed.
    Full(Vec<u8>),
    /// The bytes of the full snapshot as they are stored.
    Stored(Vec<u8>),
    /// The bytes of the only delta.
    Delta(Vec<u8>),
}

struct Row {
    what: &'static str,
    damage: Damage,
    verdict: Verdict,
    /// The flag of `restore` with which the snapshot is restored, and the revision that is reached.
    flag: Option<(&'static str, i64)>,
}

fn full(what: &'static str, verdict: Verdict, change: impl FnOnce(&mut Image)) -> Row {
    let mut image = Image::new();
    change(&mut image);
    let damage = Damage::Full(image.with_hash());
    Row {
        what,
        damage,
        verdict,
        flag: None,
    }
}

fn stored(what: &'static str, change: impl FnOnce(&mut Vec<u8>)) -> Row {
    let mut bytes = gzip(&Image::new().with_hash());
    change(&mut bytes);
    let (damage, verdict) = (Damage::Stored(bytes), Verdict::Damaged);
    Row {
        what,
        damage,
        verdict,
        flag: None,
    }
}

fn of_delta(what: &'static str, bytes: Vec<u8>) -> Row {
    let (damage, verdict) = (Damage::Delta(bytes), Verdict::Damaged);
    Row {
        what,
        damage,
        verdict,
        flag: None,
    }
}

fn with_flag(row: Row, flag: &'static str) -> Row {
    let flag = Some((flag, REVISION));
    Row { flag, ..row }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = Encoder::new(Compression::Gzip, Vec::new(), 1);
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn rows() -> Vec<Row> {
    let mut rows = vec![full("nothing", Verdict::Intact, |_| {})];
    rows.extend(of_objects());
    rows.extend(of_trees());
    rows.extend(of_free_pages());
    rows.extend(of_metas());
    rows.extend(of_buckets());
    rows.extend(of_deltas());
    rows
}

fn of_objects() -> Vec<Row> {
    let flipped = |bytes: &mut Vec<u8>| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
    };
    let mut flipped_inside = Image::new().with_hash();
    flipped(&mut flipped_inside);
    vec![
        stored("the object is empty", Vec::clear),
        stored("the object is truncated", |bytes| bytes.truncate(bytes.len() / 2)),
        stored("a bit of the object is flipped", flipped),
        stored("the object has data after its end", |bytes| {
            bytes.extend([7; 100]);
        }),
        with_flag(
            Row {
                what: "a bit of a value is flipped",
                damage: Damage::Full({
                    let mut bytes = Image::new().with_hash();
                    let at = bytes
                        .windows(10)
                        .position(|bytes| bytes == b"some value")
                        .unwrap();
                    bytes[at] ^= 1;
                    bytes
                }),
                verdict: Verdict::Damaged,
                flag: None,
            },
            "--skip-hash-check",
        ),
        with_flag(
            Row {
                what: "there is no hash, as in a data directory",
                damage: Damage::Full(Image::new().0),
                verdict: Verdict::Damaged,
                flag: None,
            },
            "--skip-hash-check",
        ),
    ]
}

/// The hash is right in all of these.
fn of_trees() -> Vec<Row> {
    let damaged = |what, change: fn(&mut Image)| full(what, Verdict::Damaged, change);
    vec![
        damaged("a leaf in the middle is zeroed", |image| {
            image.put(image.leaf(), &[0; PAGE]);
        }),
        damaged("a branch is zeroed", |image| {
            image.put(image.branch(), &[0; PAGE]);
        }),
        damaged("the root of the buckets is zeroed", |image| {
            image.put(image.root(), &[0; PAGE]);
        }),
        damaged("a leaf has the bytes of another one", |image| {
            let (from, to) = (image.leaf(), image.leaf() + PAGE);
            image.0.copy_within(from..from + PAGE, to);
        }),
        damaged("a page is used twice", |image| {
            let (from, to) = (
                Image::element(image.branch(), 1),
                Image::element(image.branch(), 2),
            );
            image.0.copy_within(from + 8..from + 16, to + 8);
        }),
        damaged("a branch points outside the file", |image| {
            image.put(
                Image::element(image.branch(), 1) + 8,
                &u64::from(u32::MAX).to_le_bytes(),
            );
        }),
        damaged("a branch points to itself", |image| {
            let own = (image.branch() / PAGE) as u64;
            image.put(Image::element(image.branch(), 1) + 8, &own.to_le_bytes());
        }),
        damaged("keys of a leaf are not in order", |image| {
            let leaf = image.leaf();
            let key = leaf
                + u32::from_le_bytes(image.0[Image::element(leaf, 1) + 4..][..4].try_into().unwrap())
                    as usize;
            image.put(key + ELEMENT_OF_SECOND, &[0; 8]);
        }),
        damaged("an element reaches beyond its page", |image| {
            image.put(Image::element(image.leaf(), 1) + 12, &100_000_u32.to_le_bytes());
        }),
        damaged("an overflow page reaches beyond the file", |image| {
            image.put(image.leaf() + 12, &9999_u32.to_le_bytes());
        }),
        damaged("the database ends before its last page", |image| {
            image.0.truncate(image.0.len() - PAGE);
        }),
    ]
}

/// The list of free pages is only used by writers.
fn of_free_pages() -> Vec<Row> {
    vec![
        full(
            "the list of free pages includes a page that is in use",
            Verdict::Warning,
            |image| {
                image.put(2 * PAGE + 10, &1_u16.to_le_bytes());
                image.put(2 * PAGE + 16, &5_u64.to_le_bytes());
            },
        ),
        full("the list of free pages is zeroed", Verdict::Warning, |image| {
            image.put(2 * PAGE, &[0; PAGE]);
        }),
    ]
}

/// Offset of the key of a leaf's second element.
const ELEMENT_OF_SECOND: usize = 32;

fn of_metas() -> Vec<Row> {
    let damaged = |what, change: fn(&mut Image)| full(what, Verdict::Damaged, change);
    vec![
        with_flag(
            damaged("the newest meta page is zeroed", |image| {
                image.put(PAGE, &[0; PAGE]);
            }),
            "--use-previous-meta",
        ),
        with_flag(
            damaged("the newest meta page points to an invalid page", |image| {
                image.set_meta(1, 2, 9);
            }),
            "--use-previous-meta",
        ),
        damaged("both meta pages are zeroed", |image| image.put(0, &[0; 2 * PAGE])),
    ]
}

fn of_buckets() -> Vec<Row> {
    let of = |what, buckets: &[&str]| Row {
        what,
        damage: Damage::Full(Image::of(buckets, REVISION, |main| record(main, b"")).with_hash()),
        verdict: Verdict::Damaged,
        flag: None,
    };
    let no_records = Image::of(&["key", "meta"], REVISION, |_| b"no record".to_vec());
    let shorter = Image::of(&["key", "meta"], REVISION - 1, |main| record(main, b""));
    vec![
        of("a database without buckets", &[]),
        of("a database of another program", &["other"]),
        of("a database without `key`", &["cluster", "meta"]),
        of("a database without `meta`", &["cluster", "key"]),
        Row {
            what: "the bucket `key` contains values that aren't etcd records",
            damage: Damage::Full(no_records.with_hash()),
            verdict: Verdict::Damaged,
            flag: None,
        },
        Row {
            what: "the name has a higher revision than the content",
            damage: Damage::Full(shorter.with_hash()),
            verdict: Verdict::Damaged,
            flag: None,
        },
    ]
}

fn of_deltas() -> Vec<Row> {
    let (first, last) = (REVISION + 1, REVISION + 5);
    let mut altered = delta(first..=last);
    let middle = altered.len() / 2;
    altered[middle] ^= 1;
    let mut cut = delta(first..=last);
    cut.truncate(cut.len() - 1);
    vec![
        of_delta("a delta with a flipped bit", altered),
        of_delta("a delta that is truncated", cut),
        of_delta(
            "a delta that isn't JSON, with the right hash",
            with_hash(b"[nothing]".to_vec()),
        ),
        of_delta(
            "a delta with a gap",
            delta((first..=last).filter(|revision| *revision != first + 2)),
        ),
        of_delta(
            "a delta that ends before the last revision in its name",
            delta(first..last),
        ),
        of_delta(
            "a delta that begins after the first revision in its name",
            delta(first + 1..=last),
        ),
    ]
}

fn by_exit(ran: &CommandOutput) -> Verdict {
    match ran.code {
        0 if format!("{}{}", ran.out, ran.err).contains("the list of free pages") => Verdict::Warning,
        0 => Verdict::Intact,
        3 => Verdict::Damaged,
        _ => panic!("neither intact nor damaged: {ran:?}"),
    }
}

/// The check of what etcd sends, before it is uploaded.
fn before_upload(full: &[u8]) -> Verdict {
    let chunks = full.chunks(32 << 10).map(<[u8]>::to_vec);
    match spool(chunks, tempfile::tempfile().unwrap(), Compression::None) {
        Ok(found) if found.revision < REVISION => Verdict::Damaged,
        Ok(found) if found.warnings.text().is_some() => Verdict::Warning,
        Ok(_) => Verdict::Intact,
        Err(FullError::Damaged(_)) => Verdict::Damaged,
        Err(error) => panic!("neither intact nor damaged: {error}"),
    }
}

/// The check after an upload.
fn by_read_back(full: &[u8], delta: &[u8]) -> Verdict {
    let full = Decoder::new(Compression::Gzip, full);
    let warnings = verify::full(full, Scanner::new(), REVISION).map(|found| found.warnings.text());
    let delta = verify::delta(delta, REVISION + 1, REVISION + 5);
    match (warnings, delta) {
        (Ok(None), Ok(_)) => Verdict::Intact,
        (Ok(Some(_)), Ok(_)) => Verdict::Warning,
        _ => Verdict::Damaged,
    }
}

/// The verdicts of all that reads snapshots, in the order of the table's columns.
fn verdicts(row: &Row) -> [Verdict; 5] {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let folder = store.join("v2");
    fs::create_dir_all(&folder).unwrap();
    let (mut object, mut events) = (
        gzip(&Image::new().with_hash()),
        delta(REVISION + 1..=REVISION + 5),
    );
    match &row.damage {
        Damage::Full(bytes) => {
            assert_eq!(
                before_upload(bytes),
                row.verdict,
                "before the upload: {}",
                row.what
            );
            object = gzip(bytes);
        }
        Damage::Stored(bytes) => object.clone_from(bytes),
        Damage::Delta(bytes) => events.clone_from(bytes),
    }
    fs::write(
        folder.join(format!("Full-00000000-{REVISION:08}-1700000000.gz")),
        &object,
    )
    .unwrap();
    let (first, last) = (REVISION + 1, REVISION + 5);
    fs::write(
        folder.join(format!("Incr-{first:08}-{last:08}-1700000001")),
        &events,
    )
    .unwrap();

    let verified = by_exit(&on(&store, "verify", &[]));
    let data_dir = dir.path().join("restored");
    let restored = by_exit(&restore(&store, &data_dir, &[]));
    assert_eq!(data_dir.exists(), restored != Verdict::Damaged, "{}", row.what);
    let copy = dir.path().join("copy");
    fs::create_dir(&copy).unwrap();
    let from = [
        "--source-store-provider=Local",
        "--source-store-container",
        store.to_str().unwrap(),
    ];
    let copied = by_exit(&on(&copy, "copy", &from));
    check_flags(row, &store, dir.path());
    let temp = dir.path().join("temp");
    let compacted = by_exit(&on(&store, "compact", &["--temp-dir", temp.to_str().unwrap()]));
    [
        verified,
        restored,
        compacted,
        copied,
        by_read_back(&object, &events),
    ]
}

/// Only the flag of the row restores it, up to the right revision and with a warning.
fn check_flags(row: &Row, store: &Path, dir: &Path) {
    let data_dir = dir.join("with-consent");
    let both = ["--use-previous-meta", "--skip-hash-check"];
    let refused_with = both
        .iter()
        .find(|flag| row.flag.is_none_or(|(own, _)| own != **flag));
    if let (Some(other), Verdict::Damaged) = (refused_with, row.verdict) {
        restore(store, &data_dir, &[other]).exits(3);
    }
    let Some((flag, revision)) = row.flag else { return };
    let refused = restore(store, &data_dir, &[]).exits(3);
    let names_flag = refused.err.contains(flag) || row.what == "a bit of a value is flipped";
    assert!(names_flag, "{}: {refused:?}", row.what);
    let full = format!("Full-00000000-{REVISION:08}-1700000000.gz");
    let done = restore(store, &data_dir, &[flag, "--snapshot", &full, "-o", "json"])
        .ok()
        .json();
    assert_eq!(done["revision"], revision, "{}", row.what);
    assert!(done["warning"].is_string(), "{}: {done}", row.what);
}

/// etcd-backup-restore names a full snapshot by a revision that it has read before.
#[test]
fn verify_tells_the_revision_of_the_content() {
    let store = tempfile::tempdir().unwrap();
    let folder = store.path().join("v2");
    fs::create_dir(&folder).unwrap();
    fs::write(
        folder.join("Full-00000000-00000001-1700000000"),
        Image::new().with_hash(),
    )
    .unwrap();
    let verified = on(store.path(), "verify", &["-o", "json"]).ok().json();
    assert_eq!(verified["newest"]["revision"], REVISION);
}

const PAGE_BEFORE_TABLE: &str = "\
<!-- Generated by crates/etcd-steward/tests/cli/verdicts.rs. Don't edit. -->
# Damaged snapshots

Every command that reads a snapshot runs the same checks: of the hash, each page of the database, the buckets,
the records and the revisions. So `verify`, `restore`, `compact`, `copy`, and the checks before and after an
upload come to the same verdict. A test tries each kind of damage with all of these readers, and generates this
table. The snapshot's hash is correct in every row, unless the row describes damage that affects the hash.

| damage | verify | restore | compact | copy | upload | flag of `restore` that accepts it |
|---|---|---|---|---|---|---|
";

const PAGE_AFTER_TABLE: &str = "
- *warning*: no data is lost. A restore leaves out the list of free pages, which etcd creates again.
- `--use-previous-meta` restores the state before the newest transaction. Later writes are lost.
- `--skip-hash-check` restores a snapshot with a wrong SHA-256 or without one. The structure of the database
  is still checked, but damage within values goes unnoticed.
- If another full snapshot and its deltas contain all revisions, `restore` and the
  [steward](../glossary.md#the-steward) use those snapshots, and report the damaged one.
";

#[test]
fn all_readers_come_to_the_same_verdict() {
    let mut table = String::new();
    let mut differing = Vec::new();
    let rows = rows();
    assert!(rows.len() > 20);
    for row in &rows {
        let found = verdicts(row);
        let words = found.map(Verdict::word).join(" | ");
        let flag = row.flag.map_or(String::new(), |(flag, _)| format!("`{flag}`"));
        writeln!(table, "| {} | {words} | {flag} |", row.what).unwrap();
        if found.iter().any(|found| *found != row.verdict) {
            differing.push(format!("{}: {words} instead of {}", row.what, row.verdict.word()));
        }
    }
    println!("{table}");
    assert!(differing.is_empty(), "{differing:#?}");
    let page = [PAGE_BEFORE_TABLE, &table, PAGE_AFTER_TABLE].concat();
    if env::var_os("DRUID_GENERATE").is_some() {
        fs::write(DOCS_PAGE, &page).unwrap();
    }
    let current = fs::read_to_string(DOCS_PAGE).unwrap_or_default();
    assert!(
        current == page,
        "{DOCS_PAGE} isn't up to date: run this test with DRUID_GENERATE=1"
    );
}
