//! The same tests for every provider, with local folders and real servers. Modules that need a server are
//! named `store_…`.

#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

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
        contract!(@tests $attributes $open; store =>
            lists_and_reads_what_was_put, keeps_large_content, never_overwrites, deletes, reads_ranges,
            failed_uploads_leave_nothing);
        contract!(@tests $attributes $open; config =>
            lists_its_own_prefix_only, reports_a_missing_container, one_of_two_uploads_wins);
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
        crate::contract::$name(&$config.open_without_manifests().unwrap()).await
    };
    (@config $config:ident, $name:ident) => { crate::contract::$name(&$config).await };
}

mod contract;
mod copy;
mod listings;
mod local;
mod proxy;
mod redirects;
mod responses;
mod server;
mod slow;
mod store_azure;
mod store_gcs;
mod store_s3;
mod store_s3_failures;
mod store_swift;
mod stub;
mod test_server;
