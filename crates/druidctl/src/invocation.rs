//! How the user has called druidctl. Suggested commands repeat that, so that they reach the same cluster when pasted.

use std::{env, path::Path};

use kube_access::config::Overrides;

#[derive(Debug, Clone)]
pub(crate) struct Invocation {
    /// krew installs only the plugin, so `druidctl` may not be a command.
    is_plugin: bool,
    /// Quoted for a shell.
    flags: String,
}

impl Invocation {
    pub(crate) fn new(overrides: &Overrides) -> Self {
        let program = env::args_os().next().unwrap_or_default();
        Self {
            is_plugin: Path::new(&program)
                .file_stem()
                .is_some_and(|name| name == "kubectl-druid"),
            flags: shlex::try_join(overrides.to_args().iter().map(String::as_str)).unwrap_or_default(),
        }
    }

    /// Adds the flags to each command in `text`.
    pub(crate) fn qualify(&self, text: &str) -> String {
        rewrite_commands(text, |program, arguments| {
            let program = if self.is_plugin && program == "druidctl" {
                "kubectl druid"
            } else {
                program
            };
            match self.flags.as_str() {
                "" => format!("{program} {arguments}"),
                flags => format!("{program} {flags} {arguments}"),
            }
        })
    }
}

/// Calls `rewrite` with the program and the arguments of each command: what stands in backticks, and begins with
/// druidctl or kubectl.
pub(crate) fn rewrite_commands(text: &str, mut rewrite: impl FnMut(&str, &str) -> String) -> String {
    let parts = text
        .split('`')
        .enumerate()
        .map(|(index, part)| match part.split_once(' ') {
            Some((program @ ("druidctl" | "kubectl"), arguments)) if index % 2 == 1 => {
                rewrite(program, arguments)
            }
            _ => part.to_owned(),
        });
    parts.collect::<Vec<_>>().join("`")
}
