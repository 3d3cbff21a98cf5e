//! The arguments that select Kubernetes' objects in an Etcd.

use api::v1alpha1::ObjectSelection;

#[derive(Debug, clap::Args)]
pub(crate) struct SelectorArgs {
    /// The objects, as for kubectl: deploy/web, secrets, or secrets db db-admin. Default: all but Events and Leases.
    #[arg(value_name = "TYPE[/NAME]")]
    pub(crate) select: Vec<String>,
    /// Namespace of the objects (-n is the namespace of the Etcd). Default for log, get and diff: all namespaces.
    #[arg(long = "in", value_name = "NAMESPACE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) in_namespace: Option<String>,
    /// Select objects from all namespaces.
    #[arg(long, conflicts_with = "in_namespace")]
    in_all: bool,
    /// The value of kube-apiserver's --etcd-prefix. Default: /registry.
    #[arg(long, value_name = "PREFIX")]
    pub(crate) etcd_prefix: Option<String>,
}

impl SelectorArgs {
    pub(crate) fn selection(&self) -> ObjectSelection {
        ObjectSelection {
            select: (!self.select.is_empty()).then(|| self.select.clone()),
            namespace: self.in_namespace.clone(),
            all_namespaces: self.in_all.then_some(true),
            etcd_prefix: self.etcd_prefix.clone(),
            ..ObjectSelection::default()
        }
    }
}
