//! What the status and the code of an error response mean.

use http::StatusCode;

use crate::error::ErrorKind;

/// The kind of error. The code decides before the status: providers use the same status for different errors.
/// Messages never count, since they differ between servers and repeat the names of buckets and objects.
pub(super) fn classify(status: StatusCode, code: &str) -> ErrorKind {
    if let Some((kind, _)) = CODES.iter().find(|(_, codes)| codes.contains(&code)) {
        return *kind;
    }
    match status.as_u16() {
        401 | 403 => ErrorKind::AccessDenied,
        404 | 410 => ErrorKind::NotFound,
        408 => ErrorKind::Unreachable,
        // With a code, a conflict is about something else, like a disabled key or an archived object.
        409 if code.is_empty() => ErrorKind::AlreadyExists,
        412 => ErrorKind::AlreadyExists,
        411 | 413 | 415 | 422 => ErrorKind::PayloadRejected,
        507 => ErrorKind::StoreFull,
        // Swift's rate limiter answers 498.
        429 | 498 => ErrorKind::Throttled,
        300..=399 => ErrorKind::InvalidConfig,
        405 | 501 => ErrorKind::Unsupported,
        500..=599 => ErrorKind::Unavailable,
        _ => ErrorKind::Other,
    }
}

/// Codes that say more than their status. Their sources are in `docs/design/0042-object-stores.md`.
const CODES: &[(ErrorKind, &[&str])] = &[
    (
        ErrorKind::AccessDenied,
        &[
            "ExpiredToken",
            "InvalidToken",
            "TokenRefreshRequired",
            "InvalidAuthenticationInfo",
            "ContainerDisabled",
            "KeyDisabled",
            "KeyPendingDeletion",
            "orgPolicyConstraintFailed",
            // An unknown key, which Versity's gateway answers with status 404.
            "XAdminUserNotFound",
            "NoSuchUser",
        ],
    ),
    (
        ErrorKind::AlreadyExists,
        &["BlobAlreadyExists", "ResourceAlreadyExists", "FileAlreadyExists"],
    ),
    (
        ErrorKind::BucketNotFound,
        &["NoSuchBucket", "ContainerNotFound", "ContainerBeingDeleted"],
    ),
    (ErrorKind::ClockSkewed, &["RequestTimeTooSkewed"]),
    (
        ErrorKind::Corrupt,
        &[
            "BadDigest",
            "XAmzContentSHA256Mismatch",
            "XAmzContentChecksumMismatch",
            "Md5Mismatch",
            "IncompleteBody",
        ],
    ),
    (
        ErrorKind::InvalidConfig,
        &[
            "AuthorizationHeaderMalformed",
            "InvalidBucketName",
            "PermanentRedirect",
            "InvalidRegion",
            "InvalidRegionName",
            "IllegalLocationConstraintException",
            "InvalidLocationConstraint",
            "InvalidResourceName",
        ],
    ),
    (
        ErrorKind::Locked,
        &[
            "ObjectLocked",
            "FileImmutable",
            "retentionPolicyNotMet",
            "objectUnderActiveHold",
            "BlobImmutableDueToPolicy",
            "BlobImmutableDueToLegalHold",
            "LeaseIdMissing",
        ],
    ),
    (
        ErrorKind::PayloadRejected,
        &[
            "EntityTooLarge",
            "RequestBodyTooLarge",
            "BlockCountExceedsLimit",
            "BlockListTooLong",
        ],
    ),
    (
        ErrorKind::StoreFull,
        &[
            "XMinioStorageFull",
            "XMinioAdminBucketQuotaExceeded",
            "QuotaExceeded",
        ],
    ),
    (
        ErrorKind::Throttled,
        &[
            "SlowDown",
            "SlowDownWrite",
            "SlowDownRead",
            "Throttling",
            "ThrottlingException",
            "RequestThrottled",
            "RequestLimitExceeded",
            "BandwidthLimitExceeded",
            "TooManyRequests",
            "TooManyRequestsException",
            "ServerBusy",
            "rateLimitExceeded",
            "userRateLimitExceeded",
            "QpsLimitExceeded",
            "TotalQpsLimitExceeded",
            "MetaOperationQpsLimitExceeded",
            "ActiveRequestLimitExceeded",
            "DownloadTrafficRateLimitExceeded",
            "UploadTrafficRateLimitExceeded",
        ],
    ),
    (
        ErrorKind::Unavailable,
        &["OperationAborted", "ConditionalRequestConflict", "conflict"],
    ),
    (ErrorKind::Unreachable, &["RequestTimeout"]),
    (
        ErrorKind::Unsupported,
        &["NotImplemented", "UnsupportedHeader", "UnsupportedQueryParameter"],
    ),
];

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;
    use crate::transport::error_document::ErrorDocument;

    /// Status, code, message, and the kind of error.
    type Response = (u16, &'static str, &'static str, ErrorKind);

    /// Responses of S3, OSS, MinIO and Azure.
    const XML: &[Response] = &[
        (403, "AccessDenied", "Access Denied", ErrorKind::AccessDenied),
        (
            403,
            "SignatureDoesNotMatch",
            "The signature does not match.",
            ErrorKind::AccessDenied,
        ),
        (
            403,
            "AccessDenied",
            "Access Denied because object protected by object lock.",
            ErrorKind::AccessDenied,
        ),
        (
            400,
            "InvalidRequest",
            "Object is WORM protected and cannot be overwritten",
            ErrorKind::Other,
        ),
        (
            404,
            "ObjectLockConfigurationNotFoundError",
            "Object Lock configuration does not exist for this bucket.",
            ErrorKind::NotFound,
        ),
        (
            404,
            "XAdminUserNotFound",
            "No user exists with the provided access key ID.",
            ErrorKind::AccessDenied,
        ),
        (400, "NotImplemented", "", ErrorKind::Unsupported),
        (400, "Throttling", "", ErrorKind::Throttled),
        (400, "ExpiredToken", "", ErrorKind::AccessDenied),
        (409, "OperationAborted", "", ErrorKind::Unavailable),
        (409, "ConditionalRequestConflict", "", ErrorKind::Unavailable),
        (409, "BlobArchived", "", ErrorKind::Other),
        (409, "\n  KeyDisabled\n", "", ErrorKind::AccessDenied),
        (
            409,
            "FileImmutable",
            "The object is immutable.",
            ErrorKind::Locked,
        ),
        (
            404,
            "NoSuchKey",
            "The specified key does not exist.",
            ErrorKind::NotFound,
        ),
        (
            404,
            "NoSuchBucket",
            "The specified bucket does not exist",
            ErrorKind::BucketNotFound,
        ),
        (
            412,
            "PreconditionFailed",
            "A precondition failed",
            ErrorKind::AlreadyExists,
        ),
        (
            503,
            "SlowDown",
            "Please reduce your request rate.",
            ErrorKind::Throttled,
        ),
        (
            500,
            "InternalError",
            "We encountered an internal error.",
            ErrorKind::Unavailable,
        ),
        (
            400,
            "EntityTooLarge",
            "Your proposed upload exceeds the maximum",
            ErrorKind::PayloadRejected,
        ),
        (
            507,
            "XMinioStorageFull",
            "Storage backend has reached its minimum",
            ErrorKind::StoreFull,
        ),
        (
            400,
            "BadDigest",
            "The Content-MD5 you specified did not match",
            ErrorKind::Corrupt,
        ),
        (
            403,
            "RequestTimeTooSkewed",
            "The difference between the request time and the current time is too large.",
            ErrorKind::ClockSkewed,
        ),
        (
            301,
            "PermanentRedirect",
            "Use another endpoint",
            ErrorKind::InvalidConfig,
        ),
        (
            501,
            "NotImplemented",
            "A header implies functionality",
            ErrorKind::Unsupported,
        ),
        (
            409,
            "BlobAlreadyExists",
            "The specified blob already exists.",
            ErrorKind::AlreadyExists,
        ),
        (
            409,
            "BlobImmutableDueToPolicy",
            "This operation is not permitted",
            ErrorKind::Locked,
        ),
        (
            503,
            "ServerBusy",
            "Operations per second is over the limit",
            ErrorKind::Throttled,
        ),
        (
            404,
            "ContainerNotFound",
            "The specified container does not exist.",
            ErrorKind::BucketNotFound,
        ),
    ];

    /// Responses of Google.
    const JSON: &[Response] = &[
        (
            403,
            "retentionPolicyNotMet",
            "Object is under active retention",
            ErrorKind::Locked,
        ),
        (
            403,
            "forbidden",
            "does not have storage.objects.list access",
            ErrorKind::AccessDenied,
        ),
        (
            412,
            "conditionNotMet",
            "At least one precondition did not hold",
            ErrorKind::AlreadyExists,
        ),
        (403, "userRateLimitExceeded", "", ErrorKind::Throttled),
        (429, "rateLimitExceeded", "Quota exceeded", ErrorKind::Throttled),
    ];

    /// Responses of proxies in front of a store.
    const OTHER: &[Response] = &[
        (
            413,
            "",
            "<html>413 Request Entity Too Large</html>",
            ErrorKind::PayloadRejected,
        ),
        (
            502,
            "",
            "<html><h1>Bad Gateway</h1><hr></html>",
            ErrorKind::Unavailable,
        ),
        (498, "", "Slow down", ErrorKind::Throttled),
        (404, "", "", ErrorKind::NotFound),
    ];

    #[test]
    fn responses_are_classified() {
        let xml = |code: &str, message: &str| {
            let id = "<AWSAccessKeyId>AKIDEXAMPLE</AWSAccessKeyId><StringToSign>secret</StringToSign>";
            format!(
                "<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>{message}</Message>{id}</Error>"
            )
        };
        let json = |code: &str, message: &str| {
            let errors = serde_json::json!([{ "reason": code, "message": message, "domain": "global" }]);
            serde_json::json!({ "error": { "message": message, "errors": errors } }).to_string()
        };
        let other = |_: &str, message: &str| message.to_owned();
        let check = |responses: &[Response], write: &dyn Fn(&str, &str) -> String| {
            for (status, code, message, expected) in responses {
                let document = ErrorDocument::parse(&HeaderMap::new(), write(code, message).as_bytes());
                let shown = format!("{document:?}");
                assert!(!shown.contains("AKID") && !shown.contains("secret"), "{shown}");
                let ErrorDocument { code, message, .. } = document;
                let status = StatusCode::from_u16(*status).unwrap();
                let kind = classify(status, &code);
                assert_eq!(kind, *expected, "{status} {code} {message}");
            }
        };
        check(XML, &xml);
        check(JSON, &json);
        check(OTHER, &other);
    }

    /// Responses to HEAD requests have no body.
    #[test]
    fn the_code_of_azure_is_in_a_header() {
        let headers = HeaderMap::from_iter([(
            http::HeaderName::from_static("x-ms-error-code"),
            http::HeaderValue::from_static("ContainerNotFound"),
        )]);
        let ErrorDocument { code, .. } = ErrorDocument::parse(&headers, b"");
        assert_eq!(classify(StatusCode::NOT_FOUND, &code), ErrorKind::BucketNotFound);
    }
}
