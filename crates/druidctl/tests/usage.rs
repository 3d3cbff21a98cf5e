//! What needs no cluster: usage errors, and an unreachable API server.

use std::{
    io::{BufRead as _, BufReader},
    net::TcpListener,
};

use assert_cmd::Command;

fn druidctl() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_druidctl"));
    command.env_clear().env("HOME", "/nonexistent");
    command
}

/// An unoptimized druidctl needs more than this for its command line alone.
#[cfg(unix)]
#[test]
fn commands_do_not_depend_on_the_stack_of_the_main_thread() {
    let mut shell = Command::new("sh");
    let line = r#"ulimit -s 128 && exec "$0" reconcile --help"#;
    shell
        .args(["-c", line, env!("CARGO_BIN_EXE_druidctl")])
        .assert()
        .success();
}

#[test]
fn wrong_usage_exits_with_2() {
    for args in [
        &[][..],
        &["nonsense"],
        &["status", "main", "-A"],
        &["status", "-A", "-n", "ns"],
        &["status", "-o", "toml"],
        &["snapshot"],
        &["snapshot", "main", "--full", "--delta"],
        &["snapshot", "main", "--delta", "--final"],
        &["snapshot", "main", "--timeout", "1"],
        &["reconcile"],
        &["suspend", "-l", ""],
        &["status", "main", "-l", "a=b"],
        &["backups", "main"],
        &["copy", "main"],
        &["restore", "main"],
        &["restore", "main", "--time", "14:04"],
        &["restore", "main", "--revision", "1", "--snapshot", "a"],
        &["rewind", "main", "--at", "1", "--revision", "1"],
        &["recover", "main", "--yes"],
        &["defrag", "main", "--min-reclaimable", "much"],
        &["wake", "main", "--replicas", "0"],
        &["etcdctl", "main"],
        &["explain", "NoSuchReason"],
    ] {
        let output = druidctl().args(args).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            !stderr.is_empty() && !stderr.contains("find the Kubernetes API server"),
            "{args:?}: {stderr}"
        );
    }
}

#[test]
fn the_version_needs_no_cluster() {
    let version = env!("CARGO_PKG_VERSION");
    for (args, want) in [
        (&["version"][..], format!("druidctl {version}\n")),
        (
            &["version", "-o", "json"],
            format!("{{\n  \"version\": \"{version}\"\n}}\n"),
        ),
        (&["version", "-o", "yaml"], format!("version: \"{version}\"\n")),
    ] {
        druidctl().args(args).assert().success().stdout(want);
    }
}

/// Scripts must be able to distinguish an unhealthy cluster from an unreachable one.
#[test]
fn an_unreachable_api_server_exits_with_2() {
    let folder = tempfile::tempdir().unwrap();
    let kubeconfig = folder.path().join("config");
    let text = "apiVersion: v1\nkind: Config\ncurrent-context: x\n\
        contexts: [{name: x, context: {cluster: x, user: x, namespace: ns}}]\n\
        clusters: [{name: x, cluster: {server: 'http://127.0.0.1:1'}}]\nusers: [{name: x, user: {}}]\n";
    std::fs::write(&kubeconfig, text).unwrap();
    for command in [
        "status",
        "snapshot",
        "reconcile",
        "suspend",
        "resume",
        "defrag",
        "compact",
        "recover",
        "restart",
        "hibernate",
        "wake",
        "takeover",
        "logs",
        "report",
        "list-resources",
    ] {
        let output = druidctl()
            .args([command, "main", "--kubeconfig"])
            .arg(&kubeconfig)
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{command}: {stderr}");
        assert!(
            stderr.starts_with("druidctl: failed to read Etcd main: "),
            "{stderr}"
        );
    }
}

#[test]
fn the_error_names_a_missing_kubeconfig() {
    let output = druidctl()
        .args(["status", "--kubeconfig", "/nonexistent/config"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("/nonexistent/config"), "{stderr}");
}

#[test]
fn the_request_goes_where_the_list_of_kubeconfigs_and_the_flags_say() {
    let (folder, server) = (
        tempfile::tempdir().unwrap(),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let text = format!(
        "contexts: [{{name: x, context: {{cluster: x}}}}]\nclusters: [{{name: x, cluster: {{server: 'http://{}'}}}}]",
        server.local_addr().unwrap()
    );
    std::fs::write(folder.path().join("config"), text).unwrap();
    let request = std::thread::spawn(move || {
        let lines = BufReader::new(server.accept().unwrap().0)
            .lines()
            .map(Result::unwrap);
        lines
            .take_while(|line| !line.is_empty())
            .collect::<Vec<_>>()
            .join("\n")
    });
    let output = druidctl()
        .current_dir(&folder)
        .env("KUBECONFIG", ":missing:config:")
        .args("etcdctl etcd/main get / --context x -n shop --as ann --as-group dev".split(' '))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        stderr.starts_with("druidctl: failed to read Etcd main: "),
        "{stderr}"
    );
    let request = request.join().unwrap();
    for part in [
        "/namespaces/shop/etcds/main",
        "impersonate-user: ann",
        "impersonate-group: dev",
    ] {
        assert!(request.contains(part), "{request}");
    }
}

#[test]
fn reasons_are_explained_without_colors_in_a_pipe() {
    let output = druidctl().args(["explain", "quorumlost"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.starts_with("QuorumLost") && text.contains("druidctl recover") && !text.contains('\u{1b}'),
        "{text}"
    );
}

#[test]
fn shells_and_kubectl_get_completions() {
    let script = druidctl().args(["completion", "bash"]).output().unwrap().stdout;
    assert!(String::from_utf8_lossy(&script).contains("DRUIDCTL_COMPLETE"));
    let words = ["explain", "QuorumLos"];
    druidctl()
        .env("DRUIDCTL_COMPLETE", "fish")
        .args(["--", "druidctl"])
        .args(words)
        .assert()
        .stdout("QuorumLost\n");

    let folder = tempfile::tempdir().unwrap();
    let link = folder.path().join("kubectl_complete-druid");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_druidctl"), &link).unwrap();
    Command::new(link)
        .env_clear()
        .args(words)
        .assert()
        .success()
        .stdout("QuorumLost\n:4\n");
}
