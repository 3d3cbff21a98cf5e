//! What the user should change after an error response whose message doesn't say so: region, clock, endpoint,
//! checksums.

use http::{HeaderMap, StatusCode, header};
use jiff::{SignedDuration, Timestamp};
use object_store::client::HttpRequest;

use super::{
    error_document::ErrorDocument,
    headers::{text, time},
};
use crate::error::ErrorKind;

/// All stores accept clocks that differ by less.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// What explains the error response to a request.
#[derive(Debug, Clone)]
pub(crate) struct RequestContext<'a> {
    /// The region that the request was signed for; only of S3.
    pub region: Option<&'a str>,
    /// Whether the request had checksums that not all servers support.
    pub has_checksum: bool,
    /// When the response arrived.
    pub now: Timestamp,
}

impl<'a> RequestContext<'a> {
    pub(crate) fn new(request: &HttpRequest, region: Option<&'a str>) -> Self {
        let headers = request.headers().keys();
        let mut names = headers.map(http::HeaderName::as_str);
        let in_document = || {
            let body = request
                .body()
                .as_bytes()
                .map_or(&[][..], |body| &body[..body.len().min(4096)]);
            body.starts_with(b"<Complete") && body.windows(8).any(|word| word == b"Checksum")
        };
        Self {
            region,
            has_checksum: names.any(|name| name.starts_with("x-amz-checksum-")) || in_document(),
            now: Timestamp::now(),
        }
    }
}

/// What to show besides the store's message, and the kind of error if status and code give a wrong one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Explanation {
    pub kind: Option<ErrorKind>,
    pub hint: String,
}

impl Explanation {
    fn of(kind: ErrorKind, hint: String) -> Self {
        Self {
            kind: Some(kind),
            hint,
        }
    }

    pub(crate) fn find(
        request: &RequestContext<'_>,
        status: StatusCode,
        headers: &HeaderMap,
        document: &ErrorDocument,
    ) -> Self {
        let certain = clock(request, status, headers, document)
            .or_else(|| redirect(request, status, headers, document))
            .or_else(|| region(request, headers, document));
        certain.unwrap_or_else(|| {
            let possible = [
                credentials(document),
                empty_response(request, status, document),
                checksums(request, status, document),
            ];
            Self {
                kind: None,
                hint: possible.into_iter().flatten().collect::<Vec<_>>().join("; "),
            }
        })
    }
}

fn clock(
    request: &RequestContext<'_>,
    status: StatusCode,
    headers: &HeaderMap,
    document: &ErrorDocument,
) -> Option<Explanation> {
    // S3, Azure and Google use these codes for wrong clocks, and for other errors too.
    let may_be = matches!(
        document.code.as_str(),
        "" | "AuthenticationFailed"
            | "SignatureDoesNotMatch"
            | "InvalidSignature"
            | "RequestExpired"
            | "invalid_grant"
    );
    let is_certain = document.code == "RequestTimeTooSkewed";
    let may_be = may_be && matches!(status.as_u16(), 400 | 401 | 403);
    if !is_certain && !may_be {
        return None;
    }
    let skew = time(headers, "date").map(|date| date.duration_since(request.now));
    let skew = SignedDuration::from_secs(skew.map_or(0, |skew| skew.as_secs()));
    if !is_certain && skew.abs() < MAX_CLOCK_SKEW {
        return None;
    }
    let hint = if skew.is_zero() {
        "this machine's clock and the store's differ too much: synchronize this machine's clock with NTP"
            .to_owned()
    } else {
        let side = if skew.is_positive() { "behind" } else { "ahead of" };
        format!(
            "this machine's clock is {:#} {side} the store's: synchronize this machine's clock with NTP",
            skew.abs()
        )
    };
    Some(Explanation::of(ErrorKind::ClockSkewed, hint))
}

fn redirect(
    request: &RequestContext<'_>,
    status: StatusCode,
    headers: &HeaderMap,
    document: &ErrorDocument,
) -> Option<Explanation> {
    if !status.is_redirection() || status == StatusCode::NOT_MODIFIED {
        return None;
    }
    let location = text(headers, header::LOCATION.as_str()).and_then(|url| url.parse::<http::Uri>().ok());
    let host = location.as_ref().and_then(http::Uri::host).map(str::to_owned);
    let host = host.or_else(|| {
        document
            .endpoint
            .parse::<http::Uri>()
            .ok()?
            .host()
            .map(str::to_owned)
    });
    let to = host.map_or_else(String::new, |host| format!(" to {host}"));
    let cause = match (wrong_region(request, headers, document), request.region) {
        (Some(hint), _) => hint,
        (None, _) if !to.is_empty() => "if that host is your store, set it as the endpoint".to_owned(),
        (None, Some(region)) => {
            format!("most often the region (now {region}) or the endpoint is wrong")
        }
        (None, None) => "most often the endpoint is wrong".to_owned(),
    };
    let hint = format!(
        "the store redirects{to}, but Druid follows no redirects, so that the credentials never reach another \
         host: {cause}"
    );
    Some(Explanation::of(ErrorKind::InvalidConfig, hint))
}

fn region(
    request: &RequestContext<'_>,
    headers: &HeaderMap,
    document: &ErrorDocument,
) -> Option<Explanation> {
    let hint = wrong_region(request, headers, document)?;
    Some(Explanation::of(ErrorKind::InvalidConfig, hint))
}

/// Responses to HEAD requests have no body.
fn empty_response(
    request: &RequestContext<'_>,
    status: StatusCode,
    document: &ErrorDocument,
) -> Option<String> {
    let region = request.region?;
    let is_empty = status == StatusCode::BAD_REQUEST && document.code.is_empty();
    is_empty.then(|| {
        format!(
            "the store gave no reason: most often the region (now {region}), a session token or the \
             encryption key is wrong"
        )
    })
}

/// Set if the store says that the bucket is in another region.
fn wrong_region(
    request: &RequestContext<'_>,
    headers: &HeaderMap,
    document: &ErrorDocument,
) -> Option<String> {
    let configured = request.region?;
    let in_header = text(headers, "x-amz-bucket-region").unwrap_or_default();
    let is_name = |name: &&str| {
        let fits = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_' | b'.');
        !name.is_empty() && name.len() <= 64 && name.bytes().all(fits)
    };
    let region = [in_header, &document.region].into_iter().find(is_name)?;
    (region != configured)
        .then(|| format!("the bucket is in region {region}, but {configured} is configured: set `region`"))
}

/// These codes say that the store doesn't know the caller, so no permission would help.
fn credentials(document: &ErrorDocument) -> Option<String> {
    let is_unknown = matches!(
        document.code.as_str(),
        "AuthenticationFailed"
            | "InvalidAccessKeyId"
            | "SignatureDoesNotMatch"
            | "invalid_grant"
            | "XAdminUserNotFound"
            | "NoSuchUser"
    );
    is_unknown.then(|| {
        "the store doesn't accept the key in the credentials: correct them in the store's Secret".to_owned()
    })
}

fn checksums(request: &RequestContext<'_>, status: StatusCode, document: &ErrorDocument) -> Option<String> {
    let mentions_checksum = || {
        let text = format!("{} {}", document.code, document.message).to_ascii_lowercase();
        ["checksum", "sha256", "header", "digest"]
            .iter()
            .any(|word| text.contains(word))
    };
    let may_be = match status.as_u16() {
        // The signature is wrong if a proxy removes a signed header.
        403 => document.code == "SignatureDoesNotMatch",
        400 | 422 => {
            let code = document.code.as_str();
            mentions_checksum()
                || matches!(
                    code,
                    "" | "InvalidRequest" | "InvalidArgument" | "MalformedXML" | "BadRequest"
                )
        }
        411 | 415 | 501 => true,
        _ => false,
    };
    (request.has_checksum && may_be).then(|| {
        "if this store doesn't support SHA-256 checksums, set `requestChecksumCalculation` to \
         `when_required`: uploads then use MD5 instead"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: RequestContext<'_> = RequestContext {
        region: Some("us-east-1"),
        has_checksum: false,
        now: Timestamp::UNIX_EPOCH,
    };

    fn headers(fields: &[(&'static str, &'static str)]) -> HeaderMap {
        let fields = fields.iter().map(|(name, value)| {
            (
                http::HeaderName::from_static(name),
                http::HeaderValue::from_static(value),
            )
        });
        fields.collect()
    }

    fn document(code: &str, message: &str) -> ErrorDocument {
        ErrorDocument {
            code: code.to_owned(),
            message: message.to_owned(),
            ..ErrorDocument::default()
        }
    }

    fn find(
        request: &RequestContext<'_>,
        status: u16,
        fields: &[(&'static str, &'static str)],
        document: &ErrorDocument,
    ) -> Explanation {
        Explanation::find(
            request,
            StatusCode::from_u16(status).unwrap(),
            &headers(fields),
            document,
        )
    }

    #[test]
    fn names_the_region_of_the_bucket() {
        let elsewhere = [("x-amz-bucket-region", "eu-west-1")];
        let in_body = ErrorDocument {
            region: "eu-west-1".to_owned(),
            ..document("AuthorizationHeaderMalformed", "the region 'us-east-1' is wrong")
        };
        for (status, fields, document) in [
            (400, &elsewhere[..], &ErrorDocument::default()),
            (301, &elsewhere, &ErrorDocument::default()),
            (400, &[], &in_body),
        ] {
            let found = find(&REQUEST, status, fields, document);
            assert_eq!(found.kind, Some(ErrorKind::InvalidConfig));
            assert!(found.hint.contains("eu-west-1, but us-east-1"), "{}", found.hint);
        }
        let bare = find(&REQUEST, 400, &[], &ErrorDocument::default());
        assert!(
            bare.kind.is_none() && bare.hint.contains("region (now us-east-1)"),
            "{bare:?}"
        );
        let here = find(
            &REQUEST,
            403,
            &[("x-amz-bucket-region", "us-east-1")],
            &document("AccessDenied", ""),
        );
        assert_eq!(here, Explanation::default());
        let hostile = find(
            &REQUEST,
            403,
            &[("x-amz-bucket-region", "a b; rm")],
            &document("AccessDenied", ""),
        );
        assert_eq!(hostile, Explanation::default());
    }

    #[test]
    fn shows_only_the_host_of_a_redirect() {
        let location = [(
            "location",
            "https://user:word@other.example:8443/b?X-Amz-Signature=1",
        )];
        let found = find(&REQUEST, 307, &location, &ErrorDocument::default());
        assert_eq!(found.kind, Some(ErrorKind::InvalidConfig));
        assert!(
            found.hint.contains("redirects to other.example,"),
            "{}",
            found.hint
        );
        assert!(
            !found.hint.contains("word") && !found.hint.contains("Signature"),
            "{}",
            found.hint
        );
        let bare = find(&REQUEST, 301, &[], &ErrorDocument::default());
        assert!(bare.hint.contains("region (now us-east-1)"), "{}", bare.hint);
        assert_eq!(
            find(&REQUEST, 304, &location, &ErrorDocument::default()),
            Explanation::default()
        );
    }

    #[test]
    fn states_how_wrong_the_clock_is() {
        let at = |date| [("date", date)];
        let (late, early) = ("Thu, 01 Jan 1970 02:03:00 GMT", "Wed, 31 Dec 1969 23:50:00 GMT");
        let skewed = document("RequestTimeTooSkewed", "The difference is too large.");
        for (status, fields, document, expected) in [
            (403, &at(late)[..], &skewed, "is 2h 3m behind the store's"),
            (403, &at(early), &skewed, "is 10m ahead of the store's"),
            (403, &[], &skewed, "differ too much"),
            (403, &at(late), &ErrorDocument::default(), "is 2h 3m behind"),
            (
                403,
                &at(late),
                &document("AuthenticationFailed", ""),
                "is 2h 3m behind",
            ),
            (400, &at(early), &document("invalid_grant", ""), "is 10m ahead"),
        ] {
            let found = find(&REQUEST, status, fields, document);
            assert_eq!(found.kind, Some(ErrorKind::ClockSkewed), "{document:?}");
            assert!(found.hint.contains(expected), "{}", found.hint);
        }
        let close = at("Thu, 01 Jan 1970 00:04:00 GMT");
        for (status, fields, document) in [
            (403, &close[..], ErrorDocument::default()),
            (403, &at(late), document("AccessDenied", "")),
            (404, &at(late), ErrorDocument::default()),
        ] {
            assert_eq!(
                find(&REQUEST, status, fields, &document).kind,
                None,
                "{document:?}"
            );
        }
    }

    #[test]
    fn names_the_setting_for_checksums() {
        let request = RequestContext {
            has_checksum: true,
            ..REQUEST
        };
        for (status, code, message, expected) in [
            (
                501,
                "NotImplemented",
                "A header you provided implies functionality",
                true,
            ),
            (
                400,
                "InvalidArgument",
                "unsupported header x-amz-checksum-sha256",
                true,
            ),
            (
                400,
                "MalformedXML",
                "The XML you provided was not well-formed",
                true,
            ),
            (
                400,
                "InvalidDigest",
                "The digest you specified is not valid",
                true,
            ),
            (403, "SignatureDoesNotMatch", "check your key", true),
            (403, "AccessDenied", "", false),
            (404, "NoSuchBucket", "", false),
            (400, "EntityTooLarge", "Your proposed upload exceeds", false),
            (503, "", "", false),
        ] {
            let found = find(&request, status, &[], &document(code, message));
            let is_named = found.hint.contains("requestChecksumCalculation");
            assert_eq!((is_named, found.kind), (expected, None), "{code}");
            let without = find(&REQUEST, status, &[], &document(code, message));
            assert!(!without.hint.contains("requestChecksumCalculation"), "{code}");
        }
    }

    #[test]
    fn a_wrong_key_is_told_from_a_missing_permission() {
        for (code, expected) in [
            ("SignatureDoesNotMatch", true),
            ("InvalidAccessKeyId", true),
            ("AccessDenied", false),
        ] {
            let found = find(&REQUEST, 403, &[], &document(code, ""));
            assert_eq!(found.hint.contains("accept the key"), expected, "{code}");
        }
    }
}
