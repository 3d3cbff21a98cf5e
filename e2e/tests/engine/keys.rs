//! Questions about keys stay within their scratch space. The command line's tests compare the answers with etcd's.

use std::{error::Error as _, fs, ops::ControlFlow};

use etcd_storage::{
    keys::{Options, Selection, state},
    object::RestoreTarget,
};

use crate::common::{case, plan};

#[test]
fn a_question_fails_instead_of_exceeding_its_scratch_limit() {
    let dir = tempfile::tempdir().unwrap();
    let chain = plan(&case("gzip-basic").objects(), None).unwrap();
    let ask = |scratch_limit| {
        let options = Options {
            scratch_limit,
            ..Options::new(Selection::Prefix(Vec::new()), dir.path().to_owned())
        };
        state(&chain, RestoreTarget::Latest, &options, &mut |_| {
            ControlFlow::Continue(())
        })
    };
    let cause = ask(Some(100)).unwrap_err().source().unwrap().to_string();
    assert!(cause.contains("that are available there"), "{cause}");
    let keys = ask(Some(1 << 20)).unwrap();
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        0,
        "the files have no names"
    );
    assert_eq!(keys.revision(), 57);
}
