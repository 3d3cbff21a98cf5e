//! `objects`: the verbs of `keys` for the objects of a Kubernetes cluster.

mod diff;
mod document;
mod get;
mod log;

use etcd_backup::keys::Selection;
use kube_objects::{DEFINITIONS, Registry, Scope, Selector};
use user_input::time_flags::RestorePoint;

use super::{
    error::CliError,
    exit::Exit,
    keys::{printer::unreadable, source::SourceArgs, unless_pipe_is_closed},
};

#[derive(Debug, clap::Subcommand)]
pub enum Verb {
    /// List who has created, updated and deleted objects, newest first.
    Log(log::Args),
    /// Print objects as they were at a given point. Several objects are printed as a List, which kubectl can apply to
    /// another cluster.
    Get(get::Args),
    /// Show how objects differ between two revisions, times or snapshots.
    Diff(diff::Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SelectorArgs {
    /// The objects, as for kubectl: deploy/web, secrets, or secrets db db-admin. By default all but Events and Leases.
    #[arg(value_name = "TYPE[/NAME]")]
    arguments: Vec<String>,
    /// The namespace of the objects. The commands that only read default to all namespaces.
    #[arg(short, long, visible_alias = "in", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    namespace: Option<String>,
    /// Select from all namespaces.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// The value of kube-apiserver's --etcd-prefix.
    #[arg(long, value_name = "PREFIX", env = "KUBE_ETCD_PREFIX", default_value = Registry::DEFAULT_PREFIX)]
    etcd_prefix: String,
}

impl SelectorArgs {
    /// The scope is `default` unless a flag names one.
    pub(crate) fn selector(&self, default: Scope) -> Result<Selector, CliError> {
        let scope = match &self.namespace {
            Some(name) => Scope::Namespace(name.clone()),
            None if self.all_namespaces => Scope::AllNamespaces,
            None => default,
        };
        Selector::new(Registry::new(&self.etcd_prefix), scope, &self.arguments)
            .map_err(|error| CliError::Usage(error.to_string()))
    }

    /// The selector for reading, which knows the names of the custom resources at `point`.
    async fn resolve(&self, source: &SourceArgs, point: Option<&RestorePoint>) -> Result<Selector, CliError> {
        let mut selector = self.selector(Scope::AllNamespaces)?;
        if selector.needs_definitions() {
            let folder = Selection::Prefix(selector.registry().folder(DEFINITIONS));
            for definition in source.state(folder, point).await?.0 {
                let (key, version) = definition.map_err(unreadable)?;
                selector.define(&key, &version.value);
            }
        }
        Ok(selector)
    }
}

fn selection(selector: &Selector) -> Selection {
    let filter = selector.clone();
    Selection::filtered(selector.registry().prefix(), move |key| filter.contains(key))
}

pub(super) async fn run(verb: Verb) -> Result<Exit, CliError> {
    unless_pipe_is_closed(match verb {
        Verb::Log(args) => log::run(args).await,
        Verb::Get(args) => get::run(args).await,
        Verb::Diff(args) => diff::run(args).await,
    })
}
