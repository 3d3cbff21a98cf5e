//! The flags of kubectl that choose a cluster and a user.

use kube::config::{AuthInfo, Cluster};

/// Replaces parts of the kubeconfig. As for kubectl, an empty value replaces nothing.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Cluster")]
pub struct Overrides {
    /// Kubeconfig to use instead of $KUBECONFIG and ~/.kube/config.
    #[arg(long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(super) kubeconfig: Option<String>,
    /// Context of the kubeconfig to use instead of the current one.
    #[arg(long, global = true)]
    pub(super) context: Option<String>,
    /// Cluster of the kubeconfig to use instead of the context's.
    #[arg(long, global = true)]
    pub(super) cluster: Option<String>,
    /// User of the kubeconfig to use instead of the context's.
    #[arg(long, global = true)]
    pub(super) user: Option<String>,
    /// User to impersonate.
    #[arg(long = "as", global = true, value_name = "USER")]
    as_user: Option<String>,
    /// Group to impersonate. Can be repeated.
    #[arg(long, global = true, value_name = "GROUP")]
    as_group: Vec<String>,
    /// UID to impersonate.
    #[arg(long, global = true, value_name = "UID")]
    as_uid: Option<String>,
    /// Address of the API server.
    #[arg(short, long, global = true, value_name = "URL")]
    server: Option<String>,
    /// Bearer token for the API server.
    #[arg(long, global = true)]
    token: Option<String>,
    /// Client certificate for the API server.
    #[arg(long, global = true, value_name = "FILE")]
    client_certificate: Option<String>,
    /// Private key of the client certificate.
    #[arg(long, global = true, value_name = "FILE")]
    client_key: Option<String>,
    /// CA of the API server's certificate.
    #[arg(long, global = true, value_name = "FILE")]
    certificate_authority: Option<String>,
    /// Name to expect in the API server's certificate.
    #[arg(long, global = true, value_name = "HOST")]
    tls_server_name: Option<String>,
    /// Accept any certificate of the API server.
    #[arg(long, global = true, conflicts_with = "certificate_authority")]
    insecure_skip_tls_verify: bool,
}

/// Go doesn't tell an empty text from an absent one, and kubectl writes such texts into kubeconfigs.
pub(super) fn given(value: Option<&String>) -> Option<String> {
    value.filter(|value| !value.is_empty()).cloned()
}

impl Overrides {
    /// The arguments that lead another command to the same cluster and user. They are for display, so they lack the token.
    pub fn to_args(&self) -> Vec<String> {
        let single = [
            ("--kubeconfig", &self.kubeconfig),
            ("--context", &self.context),
            ("--cluster", &self.cluster),
            ("--user", &self.user),
            ("--server", &self.server),
            ("--client-certificate", &self.client_certificate),
            ("--client-key", &self.client_key),
            ("--certificate-authority", &self.certificate_authority),
            ("--tls-server-name", &self.tls_server_name),
            ("--as", &self.as_user),
            ("--as-uid", &self.as_uid),
        ];
        single
            .into_iter()
            .filter_map(|(flag, value)| Some((flag, given(value.as_ref())?)))
            .chain(self.as_group.iter().map(|group| ("--as-group", group.clone())))
            .flat_map(|(flag, value)| [flag.to_owned(), value])
            .chain(
                self.insecure_skip_tls_verify
                    .then(|| "--insecure-skip-tls-verify".to_owned()),
            )
            .collect()
    }

    pub(super) fn apply_to_cluster(&self, cluster: &mut Cluster) {
        if let Some(server) = given(self.server.as_ref()) {
            let scheme = if server.contains("://") { "" } else { "https://" };
            (cluster.server, cluster.tls_server_name) = (Some(format!("{scheme}{server}")), None);
        }
        if let Some(name) = given(self.tls_server_name.as_ref()) {
            cluster.tls_server_name = Some(name);
        }
        let authority = given(self.certificate_authority.as_ref());
        if authority.is_some() || self.insecure_skip_tls_verify {
            cluster.insecure_skip_tls_verify = Some(authority.is_none());
            (cluster.certificate_authority, cluster.certificate_authority_data) = (authority, None);
        }
    }

    pub(super) fn apply_to_user(&self, user: &mut AuthInfo) {
        // The kubeconfig's credentials must not follow to another server in plain text.
        if self
            .server
            .as_ref()
            .is_some_and(|url| url.to_lowercase().starts_with("http://"))
        {
            (user.token, user.token_file, user.password) = (None, None, None);
            (user.exec, user.auth_provider) = (None, None);
        }
        if let Some(token) = given(self.token.as_ref()) {
            // kube would prefer a password or a provider to the token.
            (user.token, user.password, user.auth_provider) = (Some(token.into()), None, None);
        }
        if let Some(file) = given(self.client_certificate.as_ref()) {
            (user.client_certificate, user.client_certificate_data) = (Some(file), None);
        }
        if let Some(file) = given(self.client_key.as_ref()) {
            (user.client_key, user.client_key_data) = (Some(file), None);
        }
        if user.client_certificate.is_some() || user.client_certificate_data.is_some() {
            // kube would prefer the certificate of a plugin, which kubectl doesn't run then.
            user.exec = None;
        }
        if let Some(name) = given(self.as_user.as_ref()) {
            user.impersonate = Some(name);
        }
        if let Some(uid) = given(self.as_uid.as_ref()) {
            user.impersonate_uid = Some(uid);
        }
        if !self.as_group.is_empty() {
            user.impersonate_groups = Some(self.as_group.clone());
        }
    }
}
