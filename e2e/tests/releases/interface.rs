//! What manifests and programs can rely on, read from the sources and the programs of a release or of today.

use std::{collections::BTreeMap, fmt, fs, path::Path, process::Command, str::FromStr};

use anyhow::{Context as _, Result, ensure};
use prost::Message as _;
use prost_types::FileDescriptorSet;
use serde_json::{Map, Value, json};

const PROGRAMS: [&str; 7] = [
    "compaction-controller",
    "custodian",
    "druidctl",
    "etcd-controller",
    "etcd-launcher",
    "etcd-steward",
    "opstask-controller",
];

/// Keywords of JSON Schema that are compared. Only an API server can judge CEL rules: see `cluster_api/crds`.
const KEYWORDS: [&str; 13] = [
    "type",
    "default",
    "enum",
    "required",
    "pattern",
    "x-kubernetes-list-type",
    "minimum",
    "maximum",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "maxProperties",
];

/// The properties of each field, call, flag and metric, by its name. As text, each has a line.
#[derive(Default)]
pub(crate) struct Interface(pub(crate) BTreeMap<String, Value>);

impl Interface {
    /// Removes the entries and the flags with these names.
    pub(crate) fn remove(&mut self, names: &[&str]) {
        self.0.retain(|name, _| !names.contains(&name.as_str()));
        for flags in self
            .0
            .values_mut()
            .filter_map(|entry| entry.get_mut("flags")?.as_array_mut())
        {
            flags.retain(|flag| !names.iter().any(|name| flag == name));
        }
    }

    pub(crate) fn of(sources: &Path, programs: &Path, descriptors: &[u8]) -> Result<Self> {
        let mut interface = Self::default();
        let chart = sources.join("deploy/helm/druid");
        for file in crate::files(&chart.join("crds"))? {
            interface.add_crd(&serde_saphyr::from_str(&fs::read_to_string(file)?)?)?;
        }
        let values = serde_json::from_slice(&fs::read(chart.join("values.schema.json"))?)?;
        interface.add_schema("chart values", &values, &values);
        interface.add_protos(&FileDescriptorSet::decode(descriptors)?);
        interface.add_metrics(&fs::read_to_string(sources.join("docs/reference/metrics.md"))?);
        for program in PROGRAMS
            .into_iter()
            .filter(|program| sources.join("crates").join(program).exists())
        {
            interface.add_command(programs, &[program])?;
        }
        Ok(interface)
    }

    fn add_crd(&mut self, crd: &Value) -> Result<()> {
        let names = &crd["spec"]["names"];
        for version in crd["spec"]["versions"].as_array().context("no versions")? {
            let name = format!("crd {}/{}", version["name"], names["kind"]).replace('"', "");
            self.0.insert(format!("{name} names"), names.clone());
            self.0
                .insert(format!("{name} subresources"), version["subresources"].clone());
            self.add_schema(&name, &version["schema"]["openAPIV3Schema"], crd);
        }
        Ok(())
    }

    fn add_schema(&mut self, name: &str, schema: &Value, document: &Value) {
        let referenced = schema["$ref"]
            .as_str()
            .and_then(|pointer| document.pointer(pointer.strip_prefix('#')?));
        let schema = referenced.unwrap_or(schema);
        let keywords = KEYWORDS
            .into_iter()
            .filter_map(|key| Some((key.to_owned(), schema.get(key)?.clone())));
        self.0
            .insert(name.to_owned(), keywords.collect::<Map<_, _>>().into());
        // Kubernetes keeps its own types compatible.
        if name.rsplit('.').next() == Some("affinity") {
            return;
        }
        for (field, child) in schema["properties"].as_object().into_iter().flatten() {
            self.add_schema(&format!("{name}.{field}"), child, document);
        }
        for child in [&schema["items"], &schema["additionalProperties"]] {
            if child.is_object() {
                self.add_schema(&format!("{name}[]"), child, document);
            }
        }
    }

    fn add_protos(&mut self, descriptors: &FileDescriptorSet) {
        for file in descriptors
            .file
            .iter()
            .filter(|file| file.package().starts_with("steward."))
        {
            let mut add = |parent: &str, name: &str, properties| {
                self.0
                    .insert(format!("proto {}.{parent}.{name}", file.package()), properties);
            };
            for message in &file.message_type {
                for field in &message.field {
                    let type_ = format!("{:?} {:?}{}", field.label(), field.r#type(), field.type_name());
                    add(
                        message.name(),
                        field.name(),
                        json!({"number": field.number, "type": type_}),
                    );
                }
            }
            for enumeration in &file.enum_type {
                for value in &enumeration.value {
                    add(enumeration.name(), value.name(), json!({"number": value.number}));
                }
            }
            for service in &file.service {
                for method in &service.method {
                    let streams = format!("{} {}", method.client_streaming(), method.server_streaming());
                    let call = json!({"request": method.input_type, "response": method.output_type, "streams": streams});
                    add(service.name(), method.name(), call);
                }
            }
        }
    }

    /// The tests of each program compare the tables in `reference` with its registry.
    fn add_metrics(&mut self, reference: &str) {
        for line in reference.replace(['`', ' '], "").lines() {
            let cells: Vec<_> = line.split('|').collect();
            if let ["", name, type_ @ ("counter" | "gauge" | "histogram"), labels, ..] = cells[..] {
                let labels: Vec<_> = labels.split_terminator(',').collect();
                self.0
                    .insert(format!("metric {name}"), json!({"type": type_, "labels": labels}));
            }
        }
    }

    /// Adds a program or a command of it, with its flags, variables and commands.
    fn add_command(&mut self, programs: &Path, words: &[&str]) -> Result<()> {
        let name = words.join(" ");
        let help = Command::new(programs.join(words[0]))
            .args(&words[1..])
            .arg("-h")
            .env_clear()
            .output();
        let help = help.with_context(|| format!("run {name}: cargo build --workspace --bins"))?;
        ensure!(help.status.success(), "{name}: {help:?}");
        let help = String::from_utf8(help.stdout)?;

        let lines = || help.lines().map(str::trim);
        let is_flag = |word: &&str| word.starts_with('-');
        let flags = lines().flat_map(|line| line.split(' ').take_while(is_flag));
        let flags: Vec<_> = flags.map(|flag| flag.trim_end_matches([',', '.'])).collect();
        let usage = lines().filter(|line| line.starts_with("Usage:"));
        let required: Vec<_> = usage.flat_map(|line| line.split(' ')).filter(is_flag).collect();
        let variables: Vec<_> = help
            .split("[env: ")
            .skip(1)
            .filter_map(|rest| rest.split(['=', ']']).next())
            .collect();
        self.0.insert(
            format!("command {name}"),
            json!({"flags": flags, "required": required, "variables": variables}),
        );

        let commands = help.lines().skip_while(|line| *line != "Commands:").skip(1);
        // The titles of groups are indented less.
        let commands = commands
            .take_while(|line| line.is_empty() || line.starts_with(' ') || *line == "Commands for pods:");
        for command in commands.filter_map(|line| line.strip_prefix("  ")?.split_whitespace().next()) {
            if command != "help" {
                self.add_command(programs, &[words, &[command]].concat())?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(name, properties)| writeln!(f, "{name}: {properties}"))
    }
}

impl FromStr for Interface {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let items = text.lines().map(|line| {
            let (name, properties) = line.split_once(": ").context("a line without a name")?;
            Ok((name.to_owned(), serde_json::from_str(properties)?))
        });
        items.collect::<Result<_>>().map(Self)
    }
}
