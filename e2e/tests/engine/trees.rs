//! Restores that cut and continue trees of any shape. With small pages, few records make a deep tree.

use std::{collections::HashMap, fs, ops::ControlFlow, path::Path};

use etcd_storage::{
    bolt::BulkWriter,
    checksum::Sha256Sum,
    mvcc::{KeyValue, RecordKey, Revision},
    object::{Chain, RestoreTarget},
    restore::Options,
};
use proptest::{collection::vec, prelude::*, sample::Index};
use testkit::judges::assert_bbolt_accepts;

use crate::{
    common::{
        self,
        from_etcd::{deltas_after, dumped_lines, full_object},
    },
    judged::{DB, restore},
};

/// Writes a snapshot with a value of each length, from revision 2 on.
fn write_snapshot(path: &Path, page_size: usize, fill: usize, lengths: &[usize]) {
    let mut writer = BulkWriter::new(Vec::new(), page_size);
    writer.bucket(b"key", 0, fill).unwrap();
    for (main, length) in (2..).zip(lengths) {
        let value = vec![7; *length];
        let record = KeyValue {
            key: b"/key",
            create_revision: 2,
            mod_revision: main,
            version: main - 1,
            value: &value,
            lease: 0,
        };
        let (mut before, mut after) = (Vec::new(), Vec::new());
        record.encode_around_value(&mut before, &mut after);
        let key = RecordKey {
            revision: Revision { main, sub: 0 },
            tombstone: false,
        };
        writer
            .put(key.bytes().as_ref(), &[&before, &value, &after])
            .unwrap();
    }
    writer.bucket(b"meta", 0, fill).unwrap();
    writer.put(b"consistent_index", &[&[0; 8]]).unwrap();
    let (pages, layout) = writer.finish().unwrap();
    let mut snapshot = [layout.head(), pages].concat();
    snapshot.extend(Sha256Sum::of(&snapshot).0);
    assert_bbolt_accepts(&snapshot);
    fs::write(path, snapshot).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_tree_is_restored_to_any_revision(
        lengths in vec(prop_oneof![0_usize..60, 400_usize..600, 900_usize..1100], 1..300),
        page_size in prop_oneof![Just(512_usize), Just(1024), Just(4096)],
        fill in 50_usize..=100,
        in_base in any::<Index>(),
        wanted in any::<Index>(),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let (source, base) = (dir.path().join("source"), dir.path().join("base.db"));
        fs::create_dir_all(source.join("member/snap")).unwrap();
        write_snapshot(&source.join(DB), page_size, fill, &lengths);
        write_snapshot(&base, page_size, fill, &lengths[..in_base.index(lengths.len())]);
        let base = full_object(&base);
        let deltas = deltas_after(&source, base.last, &HashMap::new(), 50);

        let wanted = wanted.index(lengths.len() + 1);
        let options = Options {
            target: RestoreTarget::Revision(i64::try_from(wanted).unwrap() + 1),
            ..common::options(&dir.path().join("restored"))
        };
        restore(&Chain { base, deltas }, &options, &mut |_| ControlFlow::Continue(())).unwrap();
        let (all, restored) = (dumped_lines(&source.join(DB)), dumped_lines(&options.data_dir.join(DB)));
        prop_assert!(restored.lines().eq(all.lines().take(wanted)));
    }
}
