//! `etcd-steward`: the sidecar of a member of an etcd cluster, and the command line for backups.

fn main() -> std::process::ExitCode {
    etcd_steward::program::main()
}
