//! Runs a program in a container, without a shell.

use k8s_openapi::{
    api::core::v1::{ContainerStatus, Pod},
    apimachinery::pkg::apis::meta::v1::Status,
};
use kube::{ResourceExt as _, api::AttachParams};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWriteExt as _, BufReader};

use crate::{
    error::{Result, io_error, refuse, request_error},
    output,
    scope::Scope,
    target::{Member, Target},
};

/// Receives the output of a program, line by line.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<()>;

pub(crate) struct Program<'a> {
    pub(crate) command: Vec<String>,
    pub(crate) input: Option<Vec<u8>>,
    pub(crate) output: Sink<'a>,
}

impl Program<'_> {
    /// Returns the program's exit code. Its errors go to standard error.
    pub(crate) async fn run(self, scope: &Scope, pod: &str, container: &str) -> Result<u8> {
        let params = AttachParams::default()
            .container(container)
            .stdin(self.input.is_some());
        let process = scope.api::<Pod>().exec(pod, self.command, &params).await;
        let mut process = process.map_err(request_error(format!("run a program in pod {pod}")))?;
        if let (Some(mut stdin), Some(input)) = (process.stdin(), self.input) {
            // Not awaited: a program may end without reading its input.
            tokio::spawn(async move {
                stdin.write_all(&input).await?;
                stdin.shutdown().await
            });
        }
        let status = futures::future::OptionFuture::from(process.take_status());
        // kube leaves the streams open when the connection breaks, so the missing status has to end the reads.
        let status = async {
            status.await.flatten().map_or_else(
                || {
                    refuse(format!(
                        "the connection to pod {pod} broke before the program ended"
                    ))
                },
                Ok,
            )
        };
        let mut note = |line: &[u8]| {
            output::note(String::from_utf8_lossy(line).trim_end());
            Ok(())
        };
        let (status, (), ()) = tokio::try_join!(
            status,
            forward(process.stdout(), self.output),
            forward(process.stderr(), &mut note)
        )?;
        exit_code(&status).map_or_else(
            || {
                refuse(format!(
                    "the program couldn't be started in pod {pod}: {}",
                    status.message.unwrap_or_default()
                ))
            },
            Ok,
        )
    }
}

async fn forward(stream: Option<impl AsyncRead + Unpin>, sink: Sink<'_>) -> Result<()> {
    let Some(mut stream) = stream.map(BufReader::new) else {
        return Ok(());
    };
    let mut line = Vec::new();
    while stream
        .read_until(b'\n', &mut line)
        .await
        .map_err(io_error("read the program's output from the pod"))?
        > 0
    {
        sink(&line)?;
        line.clear();
    }
    Ok(())
}

/// `None` if the program couldn't be started.
fn exit_code(status: &Status) -> Option<u8> {
    if status.status.as_deref() == Some("Success") {
        return Some(0);
    }
    let mut causes = status.details.as_ref()?.causes.iter().flatten();
    causes
        .find(|cause| cause.reason.as_deref() == Some("ExitCode"))?
        .message
        .as_ref()?
        .parse()
        .ok()
}

pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| {
        status
            .init_container_statuses
            .iter()
            .chain(&status.container_statuses)
            .flatten()
    })
}

/// The first of `pods` in which the container runs, or that of `member`.
pub(crate) fn running_pod<'a>(
    target: &Target,
    pods: &'a [Pod],
    member: Option<&Member>,
    container: &str,
) -> Result<&'a Pod> {
    let mut wanted = pods
        .iter()
        .filter(|pod| member.is_none_or(|member| member.pod == pod.name_any()));
    let Some(pod) = wanted.find(|pod| is_running(pod, container)) else {
        let who = member.map_or(&target.name, |member| &member.name);
        return refuse(format!(
            "no {container} container of {who} is running: see `druidctl status {}`",
            target.path()
        ));
    };
    Ok(pod)
}

pub(crate) fn is_running(pod: &Pod, container: &str) -> bool {
    let state = containers(pod)
        .find(|status| status.name == container)
        .and_then(|status| status.state.as_ref());
    pod.metadata.deletion_timestamp.is_none() && state.is_some_and(|state| state.running.is_some())
}
