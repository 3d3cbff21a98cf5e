//! Parses XML documents in responses.

use quick_xml::{Reader, events::Event};
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    error::{Error, ErrorKind, Result},
    store::EXCLUDE_TAG,
};

/// Reads a document whose root element has one of these names. A document of another kind, such as a proxy's
/// error page, would otherwise look like one whose fields are all missing.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8], roots: &[&str], action: &str) -> Result<T> {
    let bad = |detail: String| Error::new(ErrorKind::BadResponse, action, detail);
    match root(body) {
        Some(found) if roots.contains(&found.as_str()) => {}
        Some(found) => {
            let found = found.chars().take(40).collect::<String>();
            let expected = roots[0];
            return Err(bad(format!(
                "the response's root element is {found:?}, not {expected}"
            )));
        }
        None => {
            return Err(bad(format!(
                "the response isn't an XML document of type {}",
                roots[0]
            )));
        }
    }
    quick_xml::de::from_reader(body).map_err(|e| bad(format!("invalid response: {e}")))
}

/// Tags of an object, in the format that S3 and Azure share.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Tags {
    tag_set: TagSet,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TagSet {
    #[serde(rename = "Tag")]
    tags: Vec<Tag>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Tag {
    key: String,
    value: String,
}

impl Tags {
    pub(crate) fn is_excluded(&self) -> bool {
        let mut tags = self.tag_set.tags.iter();
        tags.any(|tag| tag.key == EXCLUDE_TAG && tag.value == "true")
    }
}

/// Name of the root element.
fn root(body: &[u8]) -> Option<String> {
    let mut reader = Reader::from_reader(body);
    loop {
        match reader.read_event().ok()? {
            Event::Start(element) | Event::Empty(element) => {
                return Some(element.local_name().as_ref().to_owned());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(default)]
    struct List {
        item: Vec<String>,
    }

    #[test]
    fn accepts_only_complete_documents_of_the_expected_kind() {
        let read = |text: &str| parse::<List>(text.as_bytes(), &["List"], "list").map_err(|e| e.kind());
        let items = |items: &[&str]| {
            Ok(List {
                item: items.iter().map(|i| (*i).to_owned()).collect(),
            })
        };
        assert_eq!(
            read("<?xml version=\"1.0\"?>\n<List xmlns=\"x\"><item>a</item></List>"),
            items(&["a"])
        );
        assert_eq!(read("<s3:List xmlns:s3=\"x\"></s3:List>"), items(&[]));
        assert_eq!(read("<List/>"), items(&[]));
        for bad in [
            "",
            "OK",
            "{}",
            "<html><body>Log in</body></html>",
            "<Error><Code>SlowDown</Code></Error>",
            "<List><item>a</item>",
            "<List><item>a</ite",
        ] {
            assert_eq!(read(bad), Err(ErrorKind::BadResponse), "{bad}");
        }
    }
}
