//! The reference of commands and flags, and their uses in the manual, follow the programs' own help.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use testkit::{machine::built_binary, steps::expect_error};

use crate::pages::{check_generated, manual};

/// The help of a program, or of its command that the further words name.
fn help(words: &[&str]) -> Result<String> {
    let output = Command::new(built_binary(words[0])?)
        .args(&words[1..])
        .arg("--help")
        .env_clear()
        .output();
    let output = output.with_context(|| format!("run {}: cargo build --workspace --bins", words[0]))?;
    ensure!(output.status.success(), "{} is no command", words.join(" "));
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n"))
}

/// The name and the help of a program or command, and of all commands below it.
fn helps(words: &[&str]) -> Result<Vec<(String, String)>> {
    let help = help(words)?;
    let commands = [listed(&help, "Commands:"), listed(&help, "Commands for pods:")].concat();
    let mut all = vec![(words.join(" "), help.clone())];
    for command in commands.into_iter().filter(|command| *command != "help") {
        all.extend(helps(&[words, &[command]].concat())?);
    }
    Ok(all)
}

/// The names of the commands that a help lists under `heading`.
fn listed<'a>(help: &'a str, heading: &str) -> Vec<&'a str> {
    let lines = help.lines().skip_while(|line| *line != heading).skip(1);
    lines.map_while(|line| line.split_whitespace().next()).collect()
}

#[test]
fn steward_lists_the_commands_for_pods_last() -> Result<()> {
    let help = help(&["etcd-steward"])?;
    let for_pods = listed(&help, "Commands for pods:");
    ensure!(for_pods == ["serve", "install", "own"], "{help}");
    let (before, _) = help.split_once("Commands for pods:").context("a heading")?;
    let for_people = listed(before, "Commands:");
    ensure!(for_people.starts_with(&["snapshot"]), "{help}");
    ensure!(!for_people.iter().any(|name| for_pods.contains(name)), "{help}");
    Ok(())
}

#[test]
fn reference_is_up_to_date() -> Result<()> {
    let mut page =
        "# Commands and flags\n\nThe other controllers have the flags of the etcd-controller.\n".to_owned();
    for program in ["etcd-steward", "etcd-launcher", "etcd-controller"] {
        page.push_str(&testkit::helps::describe(&helps(&[program])?)?);
    }
    check_generated("commands", "the programs' help", &page)
}

/// Fails if a command line has a command or a long flag that its program lacks. Only the help is run.
fn check_usage(line: &str) -> Result<()> {
    let words: Vec<_> = line
        .split_whitespace()
        .take_while(|word| !["--", "#", "|", "&&", "||"].contains(word))
        .collect();
    let is_name = |word: &str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let mut depth = 1;
    let mut text = help(&words[..depth])?;
    while text.contains("\nCommands:") {
        if !words
            .get(depth)
            .is_some_and(|word| is_name(word) && !word.starts_with('-'))
        {
            return Ok(());
        }
        depth += 1;
        text = help(&words[..depth])?;
    }
    for flag in words
        .iter()
        .filter(|word| word.starts_with("--") && is_name(word))
    {
        ensure!(
            text.split([' ', '\n', '[', ']', ',']).any(|word| word == *flag),
            "{flag} is no flag"
        );
    }
    Ok(())
}

#[test]
fn manual_uses_commands_and_flags_that_exist() -> Result<()> {
    expect_error(check_usage("druidctl state main"), "is no command")?;
    expect_error(check_usage("druidctl snapshot main --wai"), "--wai is no flag")?;
    for (path, text) in manual()? {
        let text = text.replace("\\\n", "");
        // A code block has an odd number of backticks on each side, like inline code.
        let code = text
            .split('`')
            .skip(1)
            .step_by(2)
            .filter(|code| !code.starts_with("text\n"));
        for line in code.flat_map(str::lines).map(str::trim) {
            if line.starts_with("druidctl ") || line.starts_with("etcd-steward ") {
                check_usage(line).with_context(|| format!("{}: {line}", path.display()))?;
            }
        }
    }
    Ok(())
}
