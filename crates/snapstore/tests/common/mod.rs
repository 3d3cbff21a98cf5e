//! The tests that every provider must pass, and an HTTP server.

#![allow(dead_code, reason = "each test program uses a part")]

pub(crate) mod contract;
pub(crate) mod server;

/// Runs all tests of [`contract`], each with a store of its own. `$open` returns a value to keep alive and
/// the configuration. `$needs` says what isn't on every machine: the tests are ignored by default then.
macro_rules! contract {
    ($needs:literal; $open:expr) => {
        contract!(@all [#[ignore = $needs]] $open);
    };
    ($open:expr) => {
        contract!(@all [] $open);
    };
    (@all $attributes:tt $open:expr) => {
        contract!(@existing_container $attributes $open);
        contract!(@tests $attributes $open; config => uploads_create_no_container);
    };
    // The tests that upload only to a container that exists.
    (@existing_container $attributes:tt $open:expr) => {
        contract!(@existing_container $attributes $open; one_of_two_uploads_wins);
    };
    // `$race` is the test of what the store promises for simultaneous uploads.
    (@existing_container $attributes:tt $open:expr; $race:ident) => {
        contract!(@tests $attributes $open; store =>
            lists_and_reads_what_was_put, keeps_large_content, never_overwrites, deletes, confirms_only_what_a_batch_has_deleted, reads_ranges,
            failed_uploads_leave_nothing);
        contract!(@tests $attributes $open; config =>
            lists_its_own_prefix_only, ignores_slashes_around_the_prefix,
            lists_a_plain_file_as_its_only_snapshot, lists_excerpts,
            reports_a_missing_container, $race);
    };
    (@tests $attributes:tt $open:expr; $what:ident => $($name:ident),*) => {
        $(contract!(@test $attributes $open; $what $name);)*
    };
    (@test [$($attribute:tt)*] $open:expr; $what:ident $name:ident) => {
        #[tokio::test]
        $($attribute)*
        async fn $name() {
            let (_held, config) = $open;
            contract!(@$what config, $name);
        }
    };
    (@store $config:ident, $name:ident) => {
        crate::common::contract::$name(&$config.open_without_manifests().unwrap()).await
    };
    (@config $config:ident, $name:ident) => { crate::common::contract::$name(&$config).await };
}
