//! Reads the facts of an adoption, and changes nothing.

use std::collections::BTreeMap;

use api::{
    labels::{self, annotation::ADOPTED_BY},
    names,
    v1alpha1::Etcd,
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod, Secret},
};
use kube::{ResourceExt as _, api::ApiResource};
use serde_json::{Value, json};

use super::{
    clients,
    connection::{Access, Certificates, Endpoint, Sessions},
    credentials,
    facts::{Cluster, Facts, Objects, Wishes},
    file::is_object_name,
    manifest,
    settings::Old,
    source::{Contents, Holder, Source},
};
use crate::{
    error::{Result, io_error, refuse, request_error, unless_denied},
    scope::Scope,
};

pub(super) struct Observer {
    pub(super) scope: Scope,
    pub(super) sessions: Sessions,
    set: String,
    wishes: Wishes,
    may_write_slices: bool,
}

impl Observer {
    pub(super) async fn new(scope: Scope, set: String, wishes: Wishes) -> Result<Self> {
        Ok(Self {
            may_write_slices: scope.may("create", "discovery.k8s.io", "endpointslices").await?,
            sessions: Sessions::default(),
            scope,
            set,
            wishes,
        })
    }

    pub(super) async fn observe(&mut self) -> Result<Box<Facts>> {
        let source = Box::pin(self.source()).await?;
        let name = self.etcd_name(&source)?;
        let existing: Option<Box<Etcd>> = self.scope.get(&name).await?.map(Box::new);
        let existing = existing.filter(|etcd| !is_trial(etcd, &source));
        let config = match &existing {
            Some(etcd) => json!(etcd.spec.etcd),
            None => self.wishes.etcd["spec"]["etcd"].clone(),
        };
        let mut objects = Box::pin(self.objects(&source, &config)).await?;
        if existing.is_none() {
            Box::pin(self.add_namesakes(&name, &mut objects)).await?;
        }
        let access = Box::pin(self.access(&source, &config)).await?;
        let endpoints = endpoints(&source, &name, &objects.pods);
        let cluster = Box::pin(self.sessions.survey(&self.scope, &access, &endpoints)).await;
        assemble(self.wishes.clone(), *source, objects, cluster, &name, existing)
    }

    async fn source(&self) -> Result<Box<Source>> {
        let sets = self.scope.dynamic_api(&ApiResource::erase::<StatefulSet>(&()));
        let set = sets.get_opt(&self.set).await;
        let set = set.map_err(request_error(format!("read StatefulSet {}", self.set)))?;
        let Some(source) = Source::new(json!(
            set.ok_or_else(|| self.scope.not_found("StatefulSet", &self.set))?
        )) else {
            return refuse(format!(
                "StatefulSet {} doesn't seem to run etcd: no container is named etcd, or has etcd in the \
                 name of its image",
                self.set
            ));
        };
        let (mut source, mut contents) = (Box::new(source), Contents::new());
        for holder in source.holders() {
            let content = match &holder {
                Holder::Secret(name) => self.secret(name).await?,
                Holder::ConfigMap(name) => self
                    .scope
                    .get::<ConfigMap>(name)
                    .await?
                    .and_then(|map| map.data)
                    .unwrap_or_default(),
            };
            contents.insert(holder, content);
        }
        source.resolve(contents);
        let account = source.pod.service_account_name.as_deref().unwrap_or("default");
        let account = unless_denied(self.scope.get(account).await)?;
        source.is_account_hidden = account.is_none();
        source.service_account = account.flatten();
        Ok(source)
    }

    fn etcd_name(&self, source: &Source) -> Result<String> {
        let written = self.wishes.etcd["metadata"]["name"].as_str();
        match (source.set.annotations().get(ADOPTED_BY), written) {
            (Some(begun), Some(written)) if begun != written => refuse(format!(
                "StatefulSet {} is already being moved to Etcd {begun}, but your manifest names Etcd \
                 {written}: correct the manifest, or run --abort without -f",
                source.name
            )),
            (Some(begun), _) => Ok(begun.clone()),
            (None, written) => Ok(written.map_or_else(|| manifest::default_name(source), str::to_owned)),
        }
    }

    /// `config` is `spec.etcd`.
    async fn objects(&self, source: &Source, config: &Value) -> Result<Objects> {
        let scope = &self.scope;
        let mut server = self
            .named_secret(&config["clientUrlTls"]["serverTLSSecretRef"])
            .await?;
        Ok(Objects {
            pods: scope.list("").await?,
            services: scope.list("").await?,
            claims: scope.list("").await?,
            policies: scope.list("").await?,
            slice: scope.get(&clients::slice_name(source)).await?,
            credentials: scope.get(&credentials::secret_name(source)).await?,
            server_certificate: server.remove("tls.crt"),
            may_write_slices: self.may_write_slices,
            ..Objects::default()
        })
    }

    /// Reads the StatefulSet and the ServiceAccount that have the Etcd's names. A denial is ignored, because a user who
    /// may not read them starts no trial that could change them.
    async fn add_namesakes(&self, etcd: &str, objects: &mut Objects) -> Result<()> {
        let (set, account) = (names::stateful_set(etcd), names::service_account(etcd));
        objects.namesake_set = unless_denied(self.scope.get(&set).await)?.flatten();
        objects.namesake_account = unless_denied(self.scope.get(&account).await)?.flatten();
        Ok(())
    }

    /// The credentials with which druidctl calls the members. Those in the Etcd's spec win over those of the old
    /// members. New members are checked against the old CA, as clients will do.
    pub(super) async fn access(&self, source: &Source, config: &Value) -> Result<Access> {
        let pair = |mut secret: BTreeMap<String, String>, [one, other]: [&str; 2]| {
            secret.remove(one).zip(secret.remove(other))
        };
        let login = pair(
            self.named_secret(&config["authSecretRef"]).await?,
            ["username", "password"],
        );
        let identity = pair(
            self.named_secret(&config["clientUrlTls"]["clientTLSSecretRef"])
                .await?,
            ["tls.crt", "tls.key"],
        );
        let file = |option| source.file_of(option).unwrap_or_default().to_owned();
        let (certificate, key) = identity.unwrap_or_else(|| (file("cert-file"), file("key-file")));
        Ok(Access {
            port: source.client_port(),
            login: login.or_else(|| Some(("root".to_owned(), source.root_password()?.to_owned()))),
            certificates: source.has_client_tls().then(|| Certificates {
                ca: file("trusted-ca-file"),
                certificate,
                key,
            }),
        })
    }

    async fn named_secret(&self, reference: &Value) -> Result<BTreeMap<String, String>> {
        match reference["name"].as_str().filter(|name| is_object_name(name)) {
            Some(name) => self.secret(name).await,
            None => Ok(BTreeMap::new()),
        }
    }

    /// The entries of a Secret that are text. There are none if the Secret is missing.
    pub(super) async fn secret(&self, name: &str) -> Result<BTreeMap<String, String>> {
        let data = self
            .scope
            .get::<Secret>(name)
            .await?
            .and_then(|secret| secret.data);
        let entries = data.into_iter().flatten();
        Ok(entries
            .filter_map(|(key, value)| Some((key, String::from_utf8(value.0).ok()?)))
            .collect())
    }
}

/// Whether the Etcd only belongs to a trial for this StatefulSet, and so may be deleted. An Etcd that has replicas or
/// has formed a cluster may have data, and never counts.
pub(super) fn is_trial(etcd: &Etcd, source: &Source) -> bool {
    let has_cluster = etcd
        .status
        .as_ref()
        .is_some_and(|status| status.cluster_id.is_some());
    etcd.trial_for() == Some(&source.name) && !has_cluster
}

/// Adds the Etcd to what was observed. Pure.
pub(super) fn assemble(
    wishes: Wishes,
    source: Source,
    objects: Objects,
    cluster: Result<Cluster, String>,
    name: &str,
    existing: Option<Box<Etcd>>,
) -> Result<Box<Facts>> {
    let old = Old {
        source: &source,
        cluster: cluster.as_ref().ok(),
        services: &objects.services,
    };
    let (matching, settings) = manifest::matching(old, name, &wishes.etcd);
    let exists = existing.is_some();
    let manifest = existing
        .as_deref()
        .map_or_else(|| matching.clone(), manifest::of_existing);
    let etcd = match existing {
        Some(etcd) => *etcd,
        None => {
            serde_path_to_error::deserialize(&matching).map_err(io_error("read your Etcd manifest (-f)"))?
        }
    };
    Ok(Box::new(Facts {
        wishes,
        source,
        objects,
        cluster,
        etcd,
        exists,
        manifest,
        matching,
        settings,
    }))
}

/// The pods of the members on both sides.
pub(super) fn endpoints(source: &Source, etcd: &str, pods: &[Pod]) -> Vec<Endpoint> {
    let is_new = |pod: &Pod| {
        labels::of_member_pods(etcd)
            .iter()
            .all(|(key, value)| pod.labels().get(key) == Some(value))
    };
    let endpoint = |pod: &Pod| {
        let name = pod.name_any();
        let host = if names::ordinal(&source.name, None, &name).is_some() {
            let short = format!("{name}.{}", source.service);
            clients::certified_forms(source, &short).pop().unwrap_or(short)
        } else {
            names::pod_host(
                etcd,
                &source.namespace,
                names::ordinal(etcd, None, &name).filter(|_| is_new(pod))?,
            )
        };
        Some(Endpoint { pod: name, host })
    };
    pods.iter().filter_map(endpoint).collect()
}
