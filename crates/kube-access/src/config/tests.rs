use std::fs;

use clap::{Args as _, Command, FromArgMatches as _};

use super::*;

const KUBECONFIG: &str = "
current-context: plain
contexts:
- {name: plain, context: {cluster: plain, user: ann, namespace: ''}}
- {name: tunnel, context: {cluster: tunnel, namespace: shop}}
clusters:
- {name: plain, cluster: {server: 'https://api.test:6443', tls-server-name: inner.test}}
- {name: tunnel, cluster: {server: 'https://api.test:6443', proxy-url: 'socks5://tunnel.test'}}
users:
- {name: ann, user: {tokenFile: /ann}}
- {name: bob, user: {tokenFile: /bob}}
";

fn overrides(flags: &str) -> Overrides {
    let command = Overrides::augment_args(Command::new("test").no_binary_name(true));
    Overrides::from_arg_matches(&command.try_get_matches_from(flags.split_whitespace()).unwrap()).unwrap()
}

fn config(yaml: &str, flags: &str) -> Result<Config, ConfigError> {
    resolve(
        &Kubeconfig::from_yaml(yaml).unwrap(),
        &overrides(flags),
        &Proxies::new(|_| None),
    )
}

#[test]
fn the_first_file_that_sets_a_value_wins() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("real", KUBECONFIG),
        ("empty", ""),
        ("cleared", "{current-context: '', contexts: null, kind: Config}"),
        ("choice", "{current-context: tunnel, kind: ''}"),
        (
            "shadow",
            "contexts: [{name: plain, context: {cluster: plain, namespace: lab}}]",
        ),
        ("broken", "contexts: 1"),
    ] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let merged = |list: &str| merge(list.split(':').map(|name| folder.path().join(name)), false);
    for (list, namespace) in [
        ("missing:empty:cleared:real:real", "default"),
        ("cleared:choice:real", "shop"),
        ("shadow:real", "lab"),
        ("real:shadow:choice", "default"),
    ] {
        let config = resolve(
            &merged(list).unwrap(),
            &Overrides::default(),
            &Proxies::new(|_| None),
        );
        assert_eq!(config.unwrap().default_namespace, namespace, "{list}");
    }
    assert!(matches!(merged("real:broken"), Err(ConfigError::File { path, .. }) if path.ends_with("broken")));
}

#[test]
fn only_a_pod_skips_paths_that_lead_to_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let broken = folder.path().join("broken");
    fs::write(&broken, "contexts: 1").unwrap();
    for odd in [folder.path().to_owned(), broken.join("config")] {
        assert_eq!(merge([odd.clone()], true).unwrap().current_context, None);
        assert!(matches!(merge([odd], false), Err(ConfigError::File { .. })));
    }
    assert!(matches!(merge([broken], true), Err(ConfigError::File { .. })));
}

#[test]
fn flags_replace_parts_of_the_context() {
    let flags = "--context= --user bob --as eve --as-group a --as-group b -s other.test";
    let config = config(KUBECONFIG, flags).unwrap();
    assert_eq!(config.cluster_url, "https://other.test/");
    assert_eq!(config.tls_server_name, None);
    assert_eq!(config.auth_info.token_file.unwrap(), "/bob");
    assert_eq!(config.auth_info.impersonate.unwrap(), "eve");
    assert_eq!(config.auth_info.impersonate_groups.unwrap(), ["a", "b"]);
}

#[test]
fn a_client_certificate_goes_before_a_plugin() {
    let yaml = format!("{KUBECONFIG}- {{name: sso, user: {{exec: {{command: login}}}}}}");
    let plugin = |flags| config(&yaml, flags).unwrap().auth_info.exec;
    assert!(plugin("--user sso").is_some());
    assert!(plugin("--user sso --client-certificate /crt --client-key /key").is_none());
}

#[test]
fn a_server_and_a_token_need_no_kubeconfig() {
    assert!(
        config("", "-s https://api.test --token t")
            .unwrap()
            .auth_info
            .token
            .is_some()
    );
}

#[test]
fn credentials_are_neither_displayed_nor_sent_in_plain_text() {
    assert_eq!(overrides("--token t --context c").to_args(), ["--context", "c"]);
    assert_eq!(
        config(KUBECONFIG, "-s http://other.test")
            .unwrap()
            .auth_info
            .token_file,
        None
    );
}

#[test]
fn a_mistyped_name_leads_to_no_other_cluster_or_user() {
    for (yaml, flags, kind) in [
        (KUBECONFIG, "--context typo", "context"),
        (KUBECONFIG, "--cluster typo", "cluster"),
        (KUBECONFIG, "--user typo", "user"),
        ("current-context: typo", "", "context"),
    ] {
        let error = config(yaml, flags).unwrap_err().to_string();
        assert_eq!(error, format!("the kubeconfig has no {kind} \"typo\""));
    }
}

#[test]
fn no_proxy_is_compared_with_the_server() {
    for (flags, no_proxy, expected) in [
        ("", "api.test", None),
        ("", "proxy.test", Some("proxy.test")),
        ("--context tunnel", "*", Some("tunnel.test")),
        ("--cluster tunnel", "*", Some("tunnel.test")),
    ] {
        let proxies = Proxies::new(|name| (name == "NO_PROXY").then(|| no_proxy.to_owned()))
            .with_default(Some("proxy.test"));
        let config = resolve(
            &Kubeconfig::from_yaml(KUBECONFIG).unwrap(),
            &overrides(flags),
            &proxies,
        )
        .unwrap();
        assert_eq!(
            config.proxy_url.as_ref().and_then(|url| url.host()),
            expected,
            "{no_proxy}"
        );
    }
}
