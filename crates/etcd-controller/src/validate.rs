//! Checks an Etcd and what it refers to. Everything that can be wrong with them is found here. Pure.

mod quota;
mod steward;
pub(crate) mod version;

use api::{names, v1alpha1::Etcd};
use kube::{Resource as _, ResourceExt as _};
use serde_json::{Map, Value};
use service::{Reason, Retry};

use crate::{
    Images,
    cluster::{
        EtcdOptions, MemberObjects, PodOptions, Ports, StewardOptions, Tls, ValidatedCluster, VolumeOptions,
    },
    etcd_version::{EtcdVersion, MemberVersions},
    extra_options::{self, OptionError},
    observe::dereference::{Referenced, serves_managed_clients},
    tls::{material, peer_switch, renewal, rotation},
};

/// Why an Etcd can't be built.
#[derive(Debug, thiserror::Error)]
pub enum ValidateError {
    #[error(
        "{field}: Secret {secret} doesn't exist in namespace {namespace}: create it, or name another one"
    )]
    SecretNotFound {
        field: &'static str,
        secret: String,
        namespace: String,
    },
    #[error("{field}: Secret {secret} has no key {key:?}")]
    KeyMissing {
        field: &'static str,
        secret: String,
        key: String,
    },
    /// A reference to a Secret has no name.
    #[error("{0}: name a Secret")]
    NoName(&'static str),
    #[error("spec.backup.store.provider: {0}")]
    Provider(#[from] api::v1alpha1::UnknownStoreProvider),
    #[error("{field}: {source}")]
    Quantity {
        field: &'static str,
        source: api::quantity::InvalidQuantity,
    },
    /// A setting that the stewards read themselves.
    #[error("spec.{field}: {source}")]
    Setting {
        field: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error(
        "spec.etcd.quota: the database of {member} has {size}, and with a quota of {quota} etcd would refuse all writes: \
         set a larger quota, or defragment the members first if that frees enough"
    )]
    QuotaTooLow {
        quota: String,
        member: String,
        size: String,
    },
    #[error("{0}: not a port number")]
    Port(&'static str),
    /// Forming a new cluster instead would split the data in two.
    #[error(
        "spec.etcd.bootstrapWithExistingCluster isn't supported by this version: remove it to create a new, empty \
         cluster"
    )]
    ExistingCluster,
    /// Members that have started to form a cluster can't be left out of it.
    #[error(
        "spec.replicas: {running} members are just forming the cluster, and {replicas} of them may never have a \
         majority: set replicas to {running}, and scale in when the cluster serves; or, if it can't form, set replicas \
         to 0, and then to {replicas}"
    )]
    NotFormed { replicas: u32, running: u32 },
    #[error("spec.etcd.extraOptions.{name}: {source}")]
    Option { name: String, source: OptionError },
    /// The members can't change to this version of etcd.
    #[error("spec.etcd.image: member {member} runs etcd {running}, and can't change to {wanted}: {advice}")]
    Version {
        member: String,
        running: EtcdVersion,
        wanted: EtcdVersion,
        advice: String,
    },
    #[error("spec.maintenance.timeWindow: {0}")]
    TimeWindow(#[from] api::v1alpha1::InvalidTime),
    #[error("spec.maintenance.replaceLostVolumesAfter: {0}")]
    ReplaceLostVolumesAfter(api::duration::InvalidDuration),
    #[error(
        "spec.storageCapacity: the volumes have {current}, and can't be reduced to {wanted}: put it back, or create a \
         new Etcd with smaller volumes from a backup"
    )]
    VolumeShrinks { current: String, wanted: String },
    /// The object wasn't read from an API server.
    #[error("the Etcd has no UID")]
    NoUid,
}

impl Reason for ValidateError {
    fn reason(&self) -> &'static str {
        match self {
            Self::SecretNotFound { .. } => "SecretNotFound",
            Self::KeyMissing { .. } => "SecretInvalid",
            _ => "InvalidSpec",
        }
    }

    fn retry(&self) -> Retry {
        match self {
            // Secrets aren't watched, and neither are the sizes of databases.
            Self::SecretNotFound { .. } | Self::KeyMissing { .. } | Self::QuotaTooLow { .. } => {
                Retry::Backoff
            }
            _ => Retry::OnChange,
        }
    }
}

/// Checks an Etcd, what it refers to, and whether the running cluster can be changed like this. Fills in the defaults.
pub fn validate(
    etcd: &Etcd,
    referenced: &Referenced,
    images: &Images,
) -> Result<ValidatedCluster, ValidateError> {
    let config = &etcd.spec.etcd;
    let wanted_version = config.image.as_deref().and_then(EtcdVersion::of_image);
    if let (Some(wanted), Some(running)) = (wanted_version, MemberVersions::of(&referenced.formed_members)) {
        version::check_change(&running, wanted)?;
    }
    let cluster = complete(etcd, referenced, images)?;
    quota::check_change(referenced, cluster.etcd.quota)?;
    Ok(cluster)
}

/// The same for a renewal of certificates. A port whose Secrets lack something keeps its certificates, because those of the
/// others expire all the same.
pub(crate) fn validate_renewal(
    etcd: &Etcd,
    referenced: &Referenced,
    images: &Images,
) -> Result<ValidatedCluster, ValidateError> {
    let referenced = Referenced {
        is_renewal: true,
        ..referenced.clone()
    };
    complete(etcd, &referenced, images)
}

/// Checks an Etcd and what it refers to, and fills in the defaults.
fn complete(
    etcd: &Etcd,
    referenced: &Referenced,
    images: &Images,
) -> Result<ValidatedCluster, ValidateError> {
    let spec = &etcd.spec;
    if spec.etcd.bootstrap_with_existing_cluster.is_some() {
        return Err(ValidateError::ExistingCluster);
    }
    let replicas = u32::try_from(spec.replicas).unwrap_or(0);
    let etcd_image = spec.etcd.image.as_ref().unwrap_or(&images.etcd);
    steward::check_settings(etcd)?;
    Ok(ValidatedCluster {
        name: etcd.name_any(),
        namespace: etcd.namespace().unwrap_or_default(),
        uid: etcd.uid().ok_or(ValidateError::NoUid)?,
        owner: etcd.controller_owner_ref(&()).unwrap_or_default(),
        replicas,
        voters: replicas,
        leaving: None,
        accepts_clients: replicas > 0,
        member_name_prefix: spec.member_name_prefix.clone(),
        has_formed: !referenced.formed_members.is_empty(),
        is_forming: !referenced.has_formed(etcd),
        applied: referenced.stateful_set.clone(),
        member_objects: MemberObjects::default(),
        images: Images {
            etcd: etcd_image.clone(),
            steward: spec.backup.image.as_ref().unwrap_or(&images.steward).clone(),
            pull_secrets: images.pull_secrets.clone(),
        },
        ports: ports(etcd)?,
        tls: tls(etcd, referenced)?,
        certificate_sources: renewal::sources(etcd),
        store: material::store_mounts(&spec.backup, referenced)?,
        volume: volume(etcd)?,
        etcd: etcd_options(etcd, etcd_image)?,
        steward: steward_options(etcd),
        pod: pod_options(etcd),
        client_service: spec.etcd.client_service.clone().unwrap_or_default(),
        always_evict_unhealthy_pods: etcd
            .annotations()
            .contains_key(api::labels::annotation::ALLOW_UNHEALTHY_POD_EVICTION),
    })
}

fn ports(etcd: &Etcd) -> Result<Ports, ValidateError> {
    let (etcd, backup) = (&etcd.spec.etcd, &etcd.spec.backup);
    let port = |field, value: i32| u16::try_from(value).map_err(|_| ValidateError::Port(field));
    Ok(Ports {
        client: port("spec.etcd.clientPort", etcd.client_port())?,
        peer: port("spec.etcd.serverPort", etcd.server_port())?,
        launcher: port("spec.etcd.wrapperPort", etcd.wrapper_port())?,
        steward: port("spec.backup.port", backup.port())?,
    })
}

fn tls(etcd: &Etcd, referenced: &Referenced) -> Result<Tls, ValidateError> {
    let config = &etcd.spec.etcd;
    let peer = config.peer_url_tls.as_ref();
    let peer_tls = peer_switch::next(etcd, referenced);
    let copied = material::etcd_tls(etcd, referenced, peer_tls)?;
    let steward = match material::steward_tls(etcd, referenced) {
        Err(_) if referenced.is_renewal => None,
        steward => Some(steward?),
    };
    let applied = |name: fn(&str) -> String| referenced.secrets.get(&name(&etcd.name_any())).cloned();
    let mut tls = Tls {
        client: config.client_url_tls.is_some(),
        peer: peer_tls,
        wanted_peer: peer_switch::wanted(etcd),
        skip_peer_san_verification: peer.and_then(|tls| tls.skip_client_san_verification) == Some(true),
        etcd: copied,
        applied: applied(names::etcd_tls_secret),
        has_client_secret: serves_managed_clients(etcd),
        applied_client_secret: applied(names::client_tls_secret),
        rotation: None,
        validities: Vec::new(),
        keeps_steward_secret: steward.is_none(),
        steward: steward.unwrap_or_default(),
    };
    rotation::stage(etcd, referenced, &mut tls);
    tls.validities = rotation::validities(&tls);
    Ok(tls)
}

fn volume(etcd: &Etcd) -> Result<VolumeOptions, ValidateError> {
    let spec = &etcd.spec;
    Ok(VolumeOptions {
        claim_template: etcd.volume_claim_template().to_owned(),
        storage_class: spec.storage_class.clone().filter(|class| !class.is_empty()),
        capacity: spec
            .storage_capacity()
            .map_err(invalid_quantity("spec.storageCapacity"))?,
    })
}

fn etcd_options(etcd: &Etcd, image: &str) -> Result<EtcdOptions, ValidateError> {
    let (spec, config) = (&etcd.spec, &etcd.spec.etcd);
    Ok(EtcdOptions {
        metrics: config.metrics(),
        snapshot_count: config.snapshot_count(),
        enable_grpc_gateway: config.enable_grpc_gateway(),
        quota: config.quota().map_err(invalid_quantity("spec.etcd.quota"))?,
        auto_compaction_mode: spec.auto_compaction_mode(),
        auto_compaction_retention: spec.auto_compaction_retention().to_owned(),
        additional_peer_urls: config.additional_advertise_peer_urls.clone(),
        freelist_type: config.freelist_type(),
        serves_profiles: spec.backup.enable_profiling == Some(true),
        extra: extra_options(etcd, image)?,
    })
}

fn extra_options(etcd: &Etcd, image: &str) -> Result<Map<String, Value>, ValidateError> {
    // Members keep their version until they can change to that of another default image.
    let own = etcd.spec.etcd.image.as_deref().and_then(EtcdVersion::of_image);
    let version = own
        .or_else(|| EtcdVersion::running(etcd))
        .or_else(|| EtcdVersion::of_image(image));
    let options = etcd.spec.etcd.extra_options.iter();
    let converted = options.map(
        |(name, value)| match extra_options::convert(name, value, version) {
            Ok(value) => Ok((name.clone(), value)),
            Err(source) => Err(ValidateError::Option {
                name: name.clone(),
                source,
            }),
        },
    );
    converted.collect()
}

fn steward_options(etcd: &Etcd) -> StewardOptions {
    let config = &etcd.spec.etcd;
    StewardOptions {
        backup: etcd.spec.backup.clone(),
        defragmentation_schedule: config.defragmentation_schedule.clone(),
        defragmentation_timeout: config.etcd_defrag_timeout.clone(),
        heartbeat: config.heartbeat_duration.clone(),
    }
}

fn pod_options(etcd: &Etcd) -> PodOptions {
    let spec = &etcd.spec;
    PodOptions {
        labels: spec.labels.clone(),
        annotations: spec.annotations.clone(),
        scheduling: spec.scheduling_constraints.clone().unwrap_or_default(),
        priority_class: spec.priority_class_name.clone().filter(|class| !class.is_empty()),
        run_as_root: spec.runs_as_root(),
        etcd_resources: spec.etcd.resources.clone(),
        steward_resources: spec.backup.resources.clone(),
    }
}

fn invalid_quantity(field: &'static str) -> impl Fn(api::quantity::InvalidQuantity) -> ValidateError {
    move |source| ValidateError::Quantity { field, source }
}
