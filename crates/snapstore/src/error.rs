//! The error of this crate: its kind, from which callers derive conditions and exit codes, the attempted
//! action with the object, and the server's message. Never holds a secret.

use std::{error::Error as StdError, fmt, io};

use reason_codes::Reason;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// What went wrong, as far as callers react differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The store knows the caller and refuses, or doesn't accept the credentials.
    AccessDenied,
    /// There are no usable credentials: files missing, incomplete or unreadable, no workload identity.
    CredentialsUnavailable,
    /// The key that opens a snapshot, or any key for a new one, is missing. That says nothing about the snapshot.
    EncryptionKeyMissing,
    /// A snapshot inflates beyond the reader's [limit](crate::SizeLimit). It may be intact.
    SnapshotTooLarge,
    /// The object doesn't exist.
    NotFound,
    /// The bucket, container or folder doesn't exist. That says nothing about the snapshots that should be in
    /// it.
    BucketNotFound,
    /// An object of that name exists, and was left as it is.
    AlreadyExists,
    /// The object may not be deleted or overwritten yet (object lock, retention policy, legal hold).
    Locked,
    /// No response: name resolution, connection, TLS, a timeout or a stream that broke off.
    Unreachable,
    /// The store responds that it can't serve requests now.
    Unavailable,
    /// The store rejects requests because there are too many.
    Throttled,
    /// A transfer was slower than the [minimum rate](crate::MinimumRate).
    TooSlow,
    /// The store rejects requests because its clock and this machine's differ too much.
    ClockSkewed,
    /// The response violates the protocol. Nothing is known about the result of the request.
    BadResponse,
    /// The payload is too large, or its form isn't accepted.
    PayloadRejected,
    /// The disk is full, or a quota is used up.
    StoreFull,
    /// The content isn't the expected one: size, checksum or hash differ.
    Corrupt,
    /// No final snapshot was stored within the timeout.
    NoFinalSnapshot,
    /// The source of a copy has no full snapshot that the copy selects.
    NothingToCopy,
    /// The target of a copy would restore other data than the copied, or has a cluster that the copy would harm.
    TargetConflict,
    /// The content of an upload couldn't be read to its end, or the caller canceled the upload.
    SourceFailed,
    /// The configuration is invalid.
    InvalidConfig,
    /// The store doesn't offer this operation.
    Unsupported,
    /// Anything else; the detail says what.
    Other,
}

impl ErrorKind {
    /// The kind of the store's error that caused this one, if a store's error did. `Error::source` alone doesn't
    /// find it: an `io::Error` skips the error that it wraps.
    pub fn of_cause(error: &(dyn StdError + 'static)) -> Option<Self> {
        let mut cause = Some(error);
        while let Some(error) = cause {
            let wrapped = error
                .downcast_ref::<io::Error>()
                .and_then(|error| error.get_ref());
            let wrapped = wrapped.and_then(|wrapped| wrapped.downcast_ref::<Error>());
            if let Some(failed) = wrapped.or_else(|| error.downcast_ref()) {
                return Some(failed.kind());
            }
            cause = error.source();
        }
        None
    }

    /// Whether a snapshot may be intact, but can't be read until the reader gets another key or limit.
    pub fn needs_setting(self) -> bool {
        matches!(self, Self::EncryptionKeyMissing | Self::SnapshotTooLarge)
    }

    /// Whether an object is too large for the store, or for the room that is left there.
    pub fn lacks_room(self) -> bool {
        matches!(self, Self::PayloadRejected | Self::StoreFull)
    }

    /// The CamelCase word in conditions, Events and metric labels. Users match on it: it is API.
    pub fn reason(self) -> Reason {
        match self {
            Self::AccessDenied => Reason::AccessDenied,
            Self::CredentialsUnavailable => Reason::CredentialsUnavailable,
            Self::EncryptionKeyMissing => Reason::EncryptionKeyMissing,
            Self::SnapshotTooLarge => Reason::SnapshotTooLarge,
            Self::NotFound => Reason::NotFound,
            Self::BucketNotFound => Reason::BucketNotFound,
            Self::AlreadyExists => Reason::AlreadyExists,
            Self::Locked => Reason::Locked,
            Self::Unreachable => Reason::StoreUnreachable,
            Self::Unavailable => Reason::StoreUnavailable,
            Self::Throttled => Reason::Throttled,
            Self::TooSlow => Reason::StoreTooSlow,
            Self::ClockSkewed => Reason::ClockSkewed,
            Self::BadResponse => Reason::BadResponse,
            Self::PayloadRejected | Self::StoreFull => Reason::PayloadRejected,
            Self::Corrupt => Reason::Corrupt,
            Self::NoFinalSnapshot => Reason::NoFinalSnapshot,
            Self::NothingToCopy => Reason::NothingToCopy,
            Self::TargetConflict => Reason::TargetConflict,
            Self::SourceFailed => Reason::SourceFailed,
            Self::InvalidConfig => Reason::InvalidConfig,
            Self::Unsupported => Reason::Unsupported,
            Self::Other => Reason::StoreError,
        }
    }

    /// Whether the same call may succeed later without any change to the configuration or the store.
    pub fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::Unreachable | Self::Unavailable | Self::Throttled | Self::TooSlow | Self::ClockSkewed
        )
    }

    fn text(self) -> &'static str {
        match self {
            Self::AccessDenied => "access denied",
            Self::CredentialsUnavailable => "no usable credentials",
            Self::EncryptionKeyMissing => "encryption key missing",
            Self::SnapshotTooLarge => "snapshot too large",
            Self::NotFound => "object not found",
            Self::BucketNotFound => "bucket or container not found",
            Self::AlreadyExists => "object exists already",
            Self::Locked => "object is locked",
            Self::Unreachable => "store unreachable",
            Self::Unavailable => "store unavailable",
            Self::Throttled => "throttled by the store",
            Self::TooSlow => "the store is too slow",
            Self::ClockSkewed => "clock skew",
            Self::BadResponse => "unexpected response from the store",
            Self::PayloadRejected => "payload rejected",
            Self::StoreFull => "the store is full",
            Self::Corrupt => "damaged or unexpected content",
            Self::NoFinalSnapshot => "no final snapshot",
            Self::NothingToCopy => "nothing to copy",
            Self::TargetConflict => "conflict with the target's backups",
            Self::SourceFailed => "the data to upload couldn't be read",
            Self::InvalidConfig => "invalid store configuration",
            Self::Unsupported => "not supported by the store",
            Self::Other => "store error",
        }
    }
}

/// `None` if the object doesn't exist.
pub(crate) fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// `None` if the store doesn't offer the operation.
pub(crate) fn if_supported<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(None),
        result => result.map(Some),
    }
}

/// For an operation that only adds a feature: `None` if the store doesn't offer it, or the credentials lack the
/// right to it. `without` tells the log what follows from a missing right.
pub(crate) fn if_permitted<T>(result: Result<T>, without: &str) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::AccessDenied => {
            tracing::warn!(%error, "{without}");
            Ok(None)
        }
        result => if_supported(result),
    }
}

/// A failed store operation.
#[derive(Debug)]
pub struct Error(Box<Inner>);

#[derive(Debug)]
struct Inner {
    kind: ErrorKind,
    /// What was attempted, in the form "list s3://bucket/prefix".
    action: String,
    detail: String,
    /// The store's code for the error, if it has sent one.
    code: String,
    is_left_to_lifecycle: bool,
    is_too_many: bool,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

impl Error {
    pub fn new(kind: ErrorKind, action: impl Into<String>, detail: impl Into<String>) -> Self {
        Self(Box::new(Inner {
            kind,
            action: action.into(),
            detail: detail.into(),
            code: String::new(),
            is_left_to_lifecycle: false,
            is_too_many: false,
            source: None,
        }))
    }

    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    #[must_use]
    pub(crate) fn with_code(mut self, code: &str) -> Self {
        code.clone_into(&mut self.0.code);
        self
    }

    #[must_use]
    pub(crate) fn left_to_lifecycle(mut self) -> Self {
        self.0.is_left_to_lifecycle = true;
        self
    }

    /// Whether a deletion has added a delete marker instead. That is enough for retention. It doesn't make room for another
    /// object of the same name, because restores read the oldest version.
    pub fn is_left_to_lifecycle(&self) -> bool {
        self.0.is_left_to_lifecycle
    }

    /// The error of a listing that exceeds its limit.
    pub fn too_many(action: &str, limit: usize) -> Self {
        let detail = format!(
            "the listing has more than {limit} objects, or their names are too long: delete objects that \
             aren't backups, and keep fewer delta snapshots"
        );
        let mut error = Self::new(ErrorKind::BadResponse, action, detail);
        error.0.is_too_many = true;
        error
    }

    /// Whether a listing has exceeded its limit. One of fewer [`Paths`](crate::Paths) may succeed.
    pub fn is_too_many(&self) -> bool {
        self.0.is_too_many
    }

    /// Whether S3 has refused credentials that are expired or revoked, which says nothing about their rights.
    pub(crate) fn has_stale_credentials(&self) -> bool {
        matches!(
            self.0.code.as_str(),
            "ExpiredToken"
                | "InvalidToken"
                | "TokenRefreshRequired"
                | "InvalidAccessKeyId"
                | "XAdminUserNotFound"
        )
    }

    /// For requests that don't need an existing object: what isn't found is the bucket.
    #[must_use]
    pub(crate) fn for_bucket(mut self) -> Self {
        if self.0.kind == ErrorKind::NotFound {
            self.0.kind = ErrorKind::BucketNotFound;
        }
        self
    }

    /// Whether the store may have refused a feature that it lacks. Many call such a request invalid, not unsupported.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Unsupported | ErrorKind::Other)
    }

    /// The cause, if there is one of type `E`, else the error as it is.
    pub(crate) fn into_source<E: StdError + 'static>(mut self) -> Result<E, Self> {
        match self.0.source.take().map(<dyn StdError + Send + Sync>::downcast) {
            Some(Ok(source)) => Ok(*source),
            Some(Err(source)) => Err(self.with_source(source)),
            None => Err(self),
        }
    }

    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// See [`ErrorKind::reason`].
    pub fn reason(&self) -> Reason {
        self.0.kind.reason()
    }

    /// See [`ErrorKind::is_retryable`].
    pub fn is_retryable(&self) -> bool {
        self.0.kind.is_retryable()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner {
            kind, action, detail, ..
        } = &*self.0;
        write!(f, "failed to {action}: {}", kind.text())?;
        if detail.is_empty() {
            Ok(())
        } else {
            write!(f, ": {detail}")
        }
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::AccessDenied | ErrorKind::Locked => io::ErrorKind::PermissionDenied,
            ErrorKind::NotFound | ErrorKind::BucketNotFound => io::ErrorKind::NotFound,
            ErrorKind::AlreadyExists => io::ErrorKind::AlreadyExists,
            ErrorKind::Corrupt => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// The error for a setting that can't be used.
pub(crate) fn invalid(detail: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidConfig, "open the store", detail)
}
