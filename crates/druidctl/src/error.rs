//! How a command ends.

use std::error::Error;

/// The exit code of a program that SIGINT has ended.
pub(crate) const INTERRUPTED: u8 = 130;

/// The result of a command that was carried out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Success,
    /// An Etcd is unhealthy, or a task has failed.
    Failure,
    /// The exit code of the user's program in a pod.
    Exited(u8),
}

impl Outcome {
    pub(crate) fn success_if(holds: bool) -> Self {
        if holds { Self::Success } else { Self::Failure }
    }
}

pub(crate) type Result<T, E = CtlError> = std::result::Result<T, E>;

/// The command couldn't be carried out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CtlError {
    /// There is no usable kubeconfig.
    #[error("failed to find the Kubernetes API server: {0}")]
    Connection(#[source] Box<dyn Error + Send + Sync>),
    /// The API server refused a request, or couldn't be reached.
    #[error("failed to {action}: {}", describe(.source))]
    Request {
        action: String,
        source: Box<kube::Error>,
    },
    #[error("failed to {action}: {source}")]
    Io {
        action: String,
        source: Box<dyn Error + Send + Sync>,
    },
    #[error("there is no {kind} {name} in namespace {namespace}")]
    NotFound {
        kind: &'static str,
        name: String,
        namespace: String,
    },
    /// The flags, the user's answer or the state of the object don't allow the operation.
    #[error("{0}")]
    Refused(String),
    /// Nobody reads the output any more.
    #[error("standard output is closed")]
    PipeClosed,
}

impl CtlError {
    /// Whether the user lacks a right, or valid credentials.
    pub(crate) fn is_denial(&self) -> bool {
        let Self::Request { source, .. } = self else {
            return false;
        };
        matches!(&**source, kube::Error::Api(status) if matches!(status.code, 401 | 403))
    }
}

/// `None` if the user may not make the request.
pub(crate) fn unless_denied<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_denial() => Ok(None),
        result => result.map(Some),
    }
}

/// For `map_err`: the error of a request that was sent to do `action`, as in "read Etcd main".
pub(crate) fn request_error(action: impl Into<String>) -> impl FnOnce(kube::Error) -> CtlError {
    |source| CtlError::Request {
        action: action.into(),
        source: Box::new(source),
    }
}

/// For `map_err`: the error of a file, a stream or an encoding.
pub(crate) fn io_error<E: Error + Send + Sync + 'static>(
    action: impl Into<String>,
) -> impl FnOnce(E) -> CtlError {
    |source| CtlError::Io {
        action: action.into(),
        source: Box::new(source),
    }
}

pub(crate) fn refuse<T>(message: impl Into<String>) -> Result<T> {
    Err(CtlError::Refused(message.into()))
}

/// kube prints a status with all its fields, and a failed connection without its cause.
fn describe(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => match status.code {
            401 => "the API server doesn't accept your credentials: log in again".to_owned(),
            403 if status.message.contains(" cannot ") => {
                format!(
                    "{}\nAsk for this permission: docs/usage/druidctl.md#rights lists the roles that grant \
                     it.",
                    status.message
                )
            }
            404 if status
                .details
                .as_ref()
                .is_none_or(|details| details.name.is_empty()) =>
            {
                "the API server doesn't know this kind: is Druid installed in this cluster?".to_owned()
            }
            _ => status.message.clone(),
        },
        kube::Error::UpgradeConnection(kube::client::UpgradeConnectionError::ProtocolSwitch(code))
            if *code == 403 =>
        {
            "forbidden: you need the permissions `get` and `create` on `pods/exec`".to_owned()
        }
        kube::Error::Service(_) | kube::Error::HyperError(_) => {
            let mut cause: &dyn Error = error;
            while let Some(deeper) = cause.source() {
                cause = deeper;
            }
            format!("the API server can't be reached: {cause}")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use kube::core::Status;

    use super::*;

    #[test]
    fn a_denial_is_told_from_a_failure() {
        let answer = |code| {
            let status = Status::failure("no", "").with_code(code).boxed();
            unless_denied::<()>(Err(request_error("list Etcds")(kube::Error::Api(status))))
        };
        assert!(matches!(answer(403), Ok(None)));
        assert!(answer(500).is_err());
    }

    #[test]
    fn only_a_missing_right_gets_advice_about_rights() {
        let forbidden = |text| {
            describe(&kube::Error::Api(
                Status::failure(text, "Forbidden").with_code(403).boxed(),
            ))
        };
        let right = r#"pods is forbidden: User "ann" cannot list resource "pods" in API group """#;
        assert!(forbidden(right).starts_with(&format!("{right}\nAsk for this permission")));
        let quota = r#"pods "a" is forbidden: exceeded quota: small"#;
        assert_eq!(forbidden(quota), quota);
    }
}
