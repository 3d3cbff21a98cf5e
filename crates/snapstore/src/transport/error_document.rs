//! What error responses of object stores say.

use http::HeaderMap;
use serde::Deserialize;

/// Longer codes and messages are cut.
const MAX_MESSAGE_CHARS: usize = 500;

/// The document in the body of an error response.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ErrorDocument {
    pub code: String,
    pub message: String,
    /// Region of the bucket; only of S3.
    pub region: String,
    /// The endpoint to use instead; only of S3.
    pub endpoint: String,
}

impl ErrorDocument {
    fn new(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            ..Self::default()
        }
    }

    /// Cuts code and message to one line of printable text: they are shown to people and written to
    /// terminals.
    fn sanitized(self) -> Self {
        let clean = |text: String| {
            let line = text.trim().lines().next().unwrap_or_default();
            let shown = line.chars().filter(|c| !c.is_control());
            shown.take(MAX_MESSAGE_CHARS).collect()
        };
        Self {
            code: clean(self.code),
            message: clean(self.message),
            ..self
        }
    }

    /// Finds code and message in the documents of S3 and Azure (XML), Google, OAuth and Keystone (JSON).
    /// Other elements may repeat the request with its secrets, and are left out.
    pub(super) fn parse(headers: &HeaderMap, body: &[u8]) -> Self {
        if let Ok(document) = quick_xml::de::from_reader::<_, Self>(body)
            && !document.code.is_empty()
        {
            return document.sanitized();
        }
        if let Ok(json) = serde_json::from_slice::<serde_json::Value>(body) {
            let first = |pointers: &[&str]| {
                let mut texts = pointers
                    .iter()
                    .filter_map(|pointer| json.pointer(pointer)?.as_str());
                texts.find(|text| !text.is_empty()).unwrap_or_default().to_owned()
            };
            let code = first(&[
                "/error/errors/0/reason",
                "/error/status",
                "/error/title",
                "/error",
            ]);
            let message = first(&["/error/message", "/error_description"]);
            return Self::new(code, message).sanitized();
        }
        // Swift has no codes, and its status for a quota is the one that a proxy has for a large upload.
        if body == b"Upload exceeds quota." {
            return Self::new("QuotaExceeded", "");
        }
        let code = headers
            .get("x-ms-error-code")
            .and_then(|value| value.to_str().ok());
        Self::new(code.unwrap_or_default(), "").sanitized()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_and_message_are_one_line() {
        let text = format!(
            "<Error><Code>A&#27;[2J</Code><Message>b&#10;c{}</Message></Error>",
            "x".repeat(9000)
        );
        let document = ErrorDocument::parse(&HeaderMap::new(), text.as_bytes());
        assert_eq!((document.code.as_str(), document.message.as_str()), ("A[2J", "b"));
        let text = format!(
            "<Error><Code>A</Code><Message>{}</Message></Error>",
            "x".repeat(9000)
        );
        assert_eq!(
            ErrorDocument::parse(&HeaderMap::new(), text.as_bytes())
                .message
                .len(),
            MAX_MESSAGE_CHARS
        );
    }
}
