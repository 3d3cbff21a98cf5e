//! Turns stored values into the documents that kubectl prints.

use std::io::{self, IsTerminal as _};

use etcd_backup::keys::Version;
use kube_objects::{Object, ObjectId, Unreadable, view};
use serde::Serialize as _;
use serde_json::{Value, json, ser::PrettyFormatter};

use crate::{
    error::CliError,
    keys::printer::{Printer, note},
};

#[derive(Debug, clap::Args)]
pub(super) struct DisplayArgs {
    /// Print the values and annotations of Secrets.
    #[arg(long)]
    show_secrets: bool,
    /// Keep `metadata.managedFields`.
    #[arg(long)]
    show_managed_fields: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Syntax {
    Yaml,
    Json,
}

pub(super) struct Documents<'a> {
    args: &'a DisplayArgs,
    out: Printer,
    has_hidden: bool,
}

impl<'a> Documents<'a> {
    pub(super) fn new(args: &'a DisplayArgs) -> Self {
        Self {
            args,
            out: Printer::default(),
            has_hidden: false,
        }
    }

    /// Decodes a value, and reports the fields that it can't show.
    pub(super) fn decode(&self, id: &ObjectId, version: &Version) -> Result<Value, Unreadable> {
        let Object {
            mut json,
            unknown_fields,
        } = Object::decode(&version.value)?;
        if !unknown_fields.is_empty() {
            let fields = Vec::from_iter(unknown_fields).join(", ");
            note(&format!(
                "{id} contains fields from a newer Kubernetes version. They aren't shown here, but a \
                 restore keeps them: {fields}"
            ));
        }
        view::convert_definition(&mut json);
        if let Some(metadata) = json["metadata"].as_object_mut() {
            metadata.insert(
                "resourceVersion".to_owned(),
                version.mod_revision.to_string().into(),
            );
            if !self.args.show_managed_fields {
                metadata.remove("managedFields");
            }
        }
        Ok(json)
    }

    /// Like [`Self::decode`], but on failure returns a placeholder document that states the cause.
    pub(super) fn decode_or_describe(&self, id: &ObjectId, version: &Version) -> Value {
        self.decode(id, version).unwrap_or_else(|cause| {
            let metadata = json!({"name": id.name, "namespace": id.namespace, "resourceVersion": version.mod_revision.to_string()});
            json!({"kind": id.kind(), "metadata": metadata, "unreadable": cause.to_string()})
        })
    }

    /// Hides the values of a Secret, unless the user has asked for them.
    pub(super) fn protect(&mut self, object: &mut Value, earlier: Option<&Value>) {
        self.has_hidden |= !self.args.show_secrets && view::hide_secret(object, earlier);
    }

    /// A file or a pipe gets the text as it is, because an escape would change a value in YAML.
    pub(super) fn print(&mut self, text: &str) -> Result<(), CliError> {
        if io::stdout().is_terminal() {
            return self.out.bytes(plain_text::escape(text).as_bytes());
        }
        self.out.bytes(text.as_bytes())
    }

    pub(super) fn finish(mut self, caveats: &[String]) -> Result<(), CliError> {
        self.out.flush()?;
        let hidden = "the values of Secrets are hidden: --show-secrets prints them";
        let notes = caveats
            .iter()
            .map(String::as_str)
            .chain(self.has_hidden.then_some(hidden));
        notes.for_each(note);
        Ok(())
    }
}

impl Syntax {
    /// Formats a document as kubectl does, with a line break at its end.
    pub(super) fn render(self, document: &Value) -> Result<String, CliError> {
        let text = match self {
            Self::Yaml => {
                // kubectl can't read a block of text that begins with a tab.
                let has_tab = document.to_string().contains(r"\t");
                let options = serde_saphyr::ser_options! { compact_list_indent: true, prefer_block_scalars: !has_tab, folded_wrap_chars: usize::MAX };
                serde_saphyr::to_string_with_options(document, options).map_err(io::Error::other)
            }
            Self::Json => {
                let mut text = Vec::new();
                let mut out =
                    serde_json::Serializer::with_formatter(&mut text, PrettyFormatter::with_indent(b"    "));
                let written = document.serialize(&mut out).map_err(io::Error::from);
                written.map(|()| String::from_utf8_lossy(&text).into_owned() + "\n")
            }
        };
        text.map_err(CliError::io("format an object"))
    }
}
