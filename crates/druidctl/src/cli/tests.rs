use std::{env, fmt::Write as _, fs};

use clap::CommandFactory as _;

use super::{Cli, Command};
use crate::testing::{examples, screen_of};

const GUIDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/usage/druidctl.md");
const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/druidctl.md");

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::from_words(
        ["druidctl"]
            .into_iter()
            .chain(line.split(' '))
            .map(Into::into)
            .collect(),
    )
}

/// Adds the name and the help of each command below `parent`.
fn add_helps(parent: &clap::Command, path: &str, helps: &mut Vec<(String, String)>) {
    for command in parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set() && command.get_name() != "help")
    {
        let path = format!("{path} {}", command.get_name());
        if command.has_subcommands() {
            add_helps(command, &path, helps);
        } else {
            let help = command.clone().next_line_help(true).render_help().to_string();
            // The flags that all commands have are at the top of the page.
            let own = help.split("\nCluster:").next().unwrap();
            helps.push((path, own.to_owned()));
        }
    }
}

/// The page also has the screens of `status`, so that each change of them shows in a diff.
#[test]
fn reference_is_up_to_date() {
    let mut page = format!(
        "# Commands of druidctl\n\n<!-- Generated from crates/druidctl by `just generate`. Don't edit. -->\n\n```text\n{}```\n\n## Commands\n",
        Cli::command().render_help()
    );
    let mut root = Cli::command();
    root.build();
    let mut helps = Vec::new();
    add_helps(&root, "druidctl", &mut helps);
    page.push_str(&testkit::helps::describe(&helps).unwrap());
    page.push_str("\n## Screens of status\n\nThese show sample objects, in a terminal of 100 by 30.\n");
    for (title, cluster) in examples() {
        writeln!(page, "\n### {title}\n\n```text\n{}```", screen_of(&cluster)).unwrap();
    }
    if env::var_os("DRUID_GENERATE").is_some() {
        fs::write(REFERENCE, &page).unwrap();
    }
    let is_current = fs::read_to_string(REFERENCE).unwrap() == page;
    assert!(is_current, "{REFERENCE} is out of date: run `just generate`");
}

#[test]
fn each_command_is_in_one_group() {
    let root = Cli::command();
    let shown = root.get_subcommands().filter(|command| !command.is_hide_set());
    let mut shown: Vec<_> = shown.map(clap::Command::get_name).collect();
    let mut grouped: Vec<_> = super::GROUPS
        .iter()
        .flat_map(|(_, names)| names.iter().copied())
        .collect();
    shown.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, shown);
}

#[test]
fn the_guide_shows_real_screens() {
    let guide = fs::read_to_string(GUIDE).unwrap().replace("\n   ", "\n");
    let real = examples().map(|(_, cluster)| screen_of(&cluster));
    let blocks = guide
        .split("```")
        .filter_map(|block| block.strip_prefix("text\n"));
    let shown: Vec<_> = blocks.filter(|block| block.starts_with('●')).collect();
    assert_ne!(shown, [""; 0]);
    for screen in shown {
        assert!(
            real.iter().any(|real| real == screen),
            "{screen}\nis none of\n\n{}",
            real.join("\n")
        );
    }
}

#[test]
fn accepts_the_commands_of_etcd_druid_and_the_habits_of_kubectl() {
    Cli::command().debug_assert();
    for line in [
        "reconciliation trigger a ns/b --wait-till-ready -t 1m -v --no-banner",
        "reconciliation suspend -A",
        "reconciliation resume -l a=b",
        "component-protection remove a",
        "list-resources a --filter=po,svc -o json-raw",
        "version --short",
        "status -n a -n b --request-timeout 5s -s https://api.test --token t",
        "logs a --since 1d",
        "logs a --since-time 1700000000",
        "snapshot a --timeout 5m",
        "defrag a --timeout 300",
        "rewind a --time 1700000000 --timeout 1h",
        "restore a --revision 1",
        "status -Aw -l a=b -owide --context c",
        "status -A --sort-by loss",
        "status -Aw --sort-by=update",
        "logs a -f --tail -1 --since 1h30m",
        "etcdctl a get / --prefix -w json",
        "etcdctl a -n ns --member a-1 -- --user=root get /",
        "rescue a-0 --image busybox -- ls -l",
    ] {
        let parsed = parse(line);
        assert!(parsed.is_ok(), "{line}: {parsed:?}");
    }
}

#[test]
fn flags_for_the_cluster_count_wherever_they_stand() {
    for (line, own, passed_on) in [
        (
            "etcdctl a get / --context c --prefix",
            "--context c",
            "get / --prefix",
        ),
        (
            "--context b etcdctl a get --context=c -nns --member a-1 /",
            "--context c",
            "get /",
        ),
        (
            "--as-group g etcdctl --as u a get / --as-group h",
            "--as u --as-group g --as-group h",
            "get /",
        ),
        (
            "etcdctl a --user u defrag --user root --cluster",
            "--user u",
            "defrag --user root --cluster",
        ),
        (
            "etcdctl a put --as u -- k --context",
            "--as u",
            "put -- k --context",
        ),
        ("etcdctl a -- put k --context c", "", "put k --context c"),
        ("etcdctl a txn -i", "", "txn -i"),
    ] {
        let cli = parse(line).unwrap();
        let Command::Etcdctl(args) = cli.command else {
            panic!("{line}")
        };
        assert_eq!(cli.connection.overrides.to_args().join(" "), own, "{line}");
        assert_eq!(args.arguments.join(" "), passed_on, "{line}");
    }
    let error = parse("etcdctl a del / --context").unwrap_err().to_string();
    assert!(error.contains("a value is required for '--context"), "{error}");
}
