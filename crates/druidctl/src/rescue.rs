//! `druidctl rescue`: a pod on the volume of a member.

use api::steward::path;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use crate::{
    cluster::Connection,
    error::{Outcome, Result, refuse},
    exec::Program,
    output::{self, Format, prompt::Consent},
    target::is_ready,
    toolbox::{CONTAINER, LIFETIME_HOURS, Toolbox, wait_until_running},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The member or its pod, like main-1.
    member: String,
    /// Image with your tools. Default: the steward's, which has no shell.
    #[arg(long)]
    image: Option<String>,
    /// Mount the volume for writing. Refused while the member serves.
    #[arg(long)]
    write: bool,
    #[command(flatten)]
    consent: Consent,
    /// Print the manifest of the pod, and create nothing.
    #[arg(long)]
    dry_run: bool,
    /// Run this command, and then delete the pod. The volume is mounted at /var/etcd/data.
    #[arg(last = true)]
    command: Vec<String>,
}

pub(crate) async fn run(connection: &Connection, args: &Args) -> Result<Outcome> {
    let (target, member) = connection.member(&args.member).await?;
    let scope = &target.scope;
    if scope.get::<PersistentVolumeClaim>(&member.claim).await?.is_none() {
        return Err(scope.not_found("PersistentVolumeClaim", &member.claim));
    }
    let mut toolbox = Toolbox::of(&target).await?;
    let pod = scope.get::<Pod>(&member.pod).await?.map(Box::new);
    toolbox.place_beside(pod.as_deref());
    if let Some(image) = &args.image {
        toolbox.use_image(image, &[path::CONFIG, path::TEMP]);
    }
    toolbox.mount_data(&member.claim, args.write);
    if args.command.is_empty() {
        (toolbox.metadata.name, toolbox.metadata.generate_name) = (Some(member.rescue_pod()), None);
    }
    if args.dry_run {
        output::print(&Format::Yaml.encode(&toolbox.pod())?)?;
        return Ok(Outcome::Success);
    }
    if args.write && (pod.is_some() || target.etcd.spec.replicas > 0) {
        if pod.as_deref().is_some_and(is_ready) {
            return refuse(format!(
                "member {} is serving from this volume, so the volume can't be mounted for writing: leave \
                 out --write, or hibernate the Etcd",
                member.name
            ));
        }
        args.consent.confirm(&format!(
            "Pod {} uses the volume too. If its etcd runs or starts, your changes can damage the data.",
            member.pod
        ))?;
    }
    if !args.command.is_empty() {
        let program = Program {
            command: args.command.clone(),
            input: None,
            output: &mut output::relay,
        };
        return toolbox.run(scope, program).await.map(Outcome::Exited);
    }
    let name = toolbox.create(scope).await?;
    output::print(&format!("pod/{name} created\n"))?;
    wait_until_running(scope, &name).await?;
    let example = if args.image.is_some() {
        "sh"
    } else {
        "/etcd-steward --help"
    };
    let advice = format!(
        "The pod mounts the volume at {} for {LIFETIME_HOURS} hours. Delete the pod when you are done,\n\
         because it can keep the member's next pod from starting.\n  `kubectl -n {namespace} exec -it {name} -c {CONTAINER} -- {example}`\n  `kubectl -n {namespace} delete pod {name}`",
        path::DATA,
        namespace = scope.namespace,
    );
    output::note(&scope.invocation.qualify(&advice));
    Ok(Outcome::Success)
}
