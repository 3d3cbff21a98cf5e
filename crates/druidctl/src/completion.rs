//! Completion of commands, flags and the names in the cluster, for shells and for kubectl.

use std::{env, ffi::OsString, path::Path, time::Duration};

use api::v1alpha1::Etcd;
use clap::{Arg, Args as _, Command, FromArgMatches as _};
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, engine, env::Shells};
use kube::ResourceExt as _;

use crate::{
    block_on,
    cluster::Connection,
    error::{Outcome, Result, io_error},
    explain, flags, output,
    target::summaries,
};

/// The script of a shell sets this when it calls back.
const VARIABLE: &str = "DRUIDCTL_COMPLETE";
/// kubectl runs the program of this name to complete `kubectl druid`.
const KUBECTL_COMPLETER: &str = "kubectl_complete-druid";
/// The last line for kubectl: offer no files.
const NO_FILES: &str = ":4";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The shell. For bash, add `source <(druidctl completion bash)` to ~/.bashrc.
    #[arg(value_parser = ["bash", "zsh", "fish", "powershell"])]
    shell: String,
}

pub(crate) fn run(args: &Args) -> Result<Outcome> {
    let mut script = Vec::new();
    if let Some(shell) = Shells::builtins().completer(&args.shell) {
        shell
            .write_registration(VARIABLE, "druidctl", "druidctl", "druidctl", &mut script)
            .map_err(io_error("write the completion script"))?;
    }
    output::relay(&script).map(|()| Outcome::Success)
}

/// Returns whether this process was asked for completions. Errors would only garble the user's line.
pub(crate) fn answer(command: fn() -> Command) -> bool {
    let (args, folder): (Vec<OsString>, _) = (env::args_os().collect(), env::current_dir().ok());
    if !args
        .first()
        .is_some_and(|program| Path::new(program).ends_with(KUBECTL_COMPLETER))
    {
        let shell = CompleteEnv::with_factory(|| with_names(command())).var(VARIABLE);
        return shell.try_complete(args, folder.as_deref()).unwrap_or(true);
    }
    let last = args.len() - 1;
    for candidate in
        engine::complete(&mut with_names(command()), args, last, folder.as_deref()).unwrap_or_default()
    {
        let help = candidate.get_help().map_or_default(|help| format!("\t{help}"));
        let _ = output::print(&format!("{}{help}\n", candidate.get_value().display()));
    }
    let _ = output::print(&format!("{NO_FILES}\n"));
    true
}

fn with_names(command: Command) -> Command {
    let with_candidates = |arg: Arg| {
        let names: fn() -> Vec<String> = match arg.get_id().as_str() {
            "name" | "names" => || etcds(false).iter().map(Etcd::name_any).collect(),
            "member" => || {
                etcds(false)
                    .iter()
                    .flat_map(summaries)
                    .map(|member| member.name.clone())
                    .collect()
            },
            "namespace" => || etcds(true).iter().filter_map(Etcd::namespace).collect(),
            "reason" => || explain::topics().into_iter().map(str::to_owned).collect(),
            _ => return arg,
        };
        arg.add(ArgValueCandidates::new(move || {
            let mut names = names();
            names.dedup();
            // Shells insert candidates as they are, and a status can hold any text.
            names.retain(|name| {
                name.chars()
                    .all(|char| char.is_ascii_alphanumeric() || char == '-')
            });
            names
                .into_iter()
                .map(CompletionCandidate::new)
                .collect::<Vec<_>>()
        }))
    };
    command.mut_args(with_candidates).mut_subcommands(with_names)
}

fn etcds(all_namespaces: bool) -> Vec<Etcd> {
    let Some(connection) = connection(env::args_os()) else {
        return Vec::new();
    };
    let list = async { connection.open()?.or_all(all_namespaces).list("").await };
    block_on(async {
        tokio::time::timeout(LOOKUP_TIMEOUT, list)
            .await
            .map_err(io_error("list Etcds"))?
    })
    .unwrap_or_default()
}

/// The connection in an unfinished line, which the parser would refuse as a whole.
fn connection(words: impl Iterator<Item = OsString>) -> Option<Connection> {
    let command = Connection::augment_args(Command::new("druidctl"))
        .no_binary_name(true)
        .args_override_self(true);
    // Shells pass the line after `--`, and bash makes `=` a word of its own.
    let words = words.filter(|word| word != "--" && word != "=");
    let (found, _) = flags::extract(words, &command.get_arguments().collect::<Vec<_>>());
    Connection::from_arg_matches(&command.try_get_matches_from(found).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_looked_up_in_the_cluster_of_the_unfinished_line() {
        let words = "druidctl -- druidctl --context = c logs -f --as u -nshop ma".split(' ');
        let connection = connection(words.map(Into::into)).unwrap();
        assert_eq!(connection.overrides.to_args(), ["--context", "c", "--as", "u"]);
        assert_eq!(connection.namespace.unwrap(), "shop");
    }
}
