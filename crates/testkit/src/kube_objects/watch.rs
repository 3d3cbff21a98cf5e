//! Lists and watches.

use axum::body::Bytes;
use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use serde_json::Value;

use super::{Kind, Objects};

/// The objects that a list or a watch asks for.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) plural: String,
    pub(super) namespace: Option<String>,
    /// Each is `key`, `key=value` or `key!=value`.
    pub(super) labels: Vec<String>,
    /// Each is `path.of.field=value`.
    pub(super) fields: Vec<String>,
}

impl Selection {
    fn matches(&self, object: &Value) -> bool {
        let (metadata, labels) = (&object["metadata"], &object["metadata"]["labels"]);
        let has_label = |term: &String| match (term.split_once("!="), term.split_once('=')) {
            (Some((key, value)), _) => labels[key] != value,
            (None, Some((key, value))) => labels[key] == value,
            (None, None) => !labels[term].is_null(),
        };
        let has_field = |term: &String| {
            let (path, value) = term.split_once('=').unwrap();
            path.split('.').fold(object, |parent, name| &parent[name]) == value
        };
        self.namespace
            .as_ref()
            .is_none_or(|namespace| metadata["namespace"] == *namespace)
            && self.labels.iter().all(has_label)
            && self.fields.iter().all(has_field)
    }
}

#[derive(Debug)]
pub(super) struct Watch {
    client: &'static str,
    selection: Selection,
    /// The resource version up to which the client has the changes.
    sent_until: u64,
    lines: UnboundedSender<Bytes>,
}

impl Watch {
    /// Sends the newest version of each object that has changed, in the order of those changes.
    fn catch_up(&mut self, kind: &Kind) {
        let deleted = kind.deleted.iter().map(|stored| ("DELETED", stored));
        let changed = kind.existing().map(|stored| ("MODIFIED", stored));
        let mut events: Vec<_> = deleted.chain(changed).collect();
        events.retain(|(_, stored)| {
            stored.resource_version > self.sent_until && self.selection.matches(&stored.object)
        });
        events.sort_by_key(|(_, stored)| stored.resource_version);
        for (type_, stored) in events {
            let head = format!(r#"{{"type":"{type_}","object":"#);
            let line = [head.as_bytes(), stored.json(), b"}\n"].concat();
            // The client may have gone.
            let _ = self.lines.unbounded_send(line.into());
        }
        self.sent_until = kind.changed_at;
    }
}

impl Objects {
    /// The body of the answer to a list.
    pub(super) fn list(&self, selection: &Selection) -> Vec<u8> {
        let existing = self
            .kinds
            .get(&selection.plural)
            .into_iter()
            .flat_map(Kind::existing);
        let selected = existing.filter(|stored| selection.matches(&stored.object));
        let items: Vec<_> = selected.map(|stored| &stored.json()[..]).collect();
        let head = format!(
            r#"{{"apiVersion":"v1","kind":"List","metadata":{{"resourceVersion":"{}"}},"items":["#,
            self.resource_version
        );
        [head.as_bytes(), &items.join(&b','), b"]}"].concat()
    }

    /// Begins a watch of the changes after a resource version. [`Self::deliver`] sends them.
    pub(super) fn watch(
        &mut self,
        client: &'static str,
        selection: Selection,
        after: u64,
    ) -> UnboundedReceiver<Bytes> {
        let (lines, stream) = mpsc::unbounded();
        self.watches.retain(|watch| !watch.lines.is_closed());
        self.watches.push(Watch {
            client,
            selection,
            sent_until: after,
            lines,
        });
        stream
    }

    /// Sends each watch what has changed, unless it `lags`. That gets the name of the client, and the plural of the kind.
    pub fn deliver(&mut self, lags: impl Fn(&str, &str) -> bool) {
        for watch in &mut self.watches {
            if let Some(kind) = self.kinds.get(&watch.selection.plural)
                && watch.sent_until < kind.changed_at
                && !lags(watch.client, &watch.selection.plural)
            {
                watch.catch_up(kind);
            }
        }
    }
}
