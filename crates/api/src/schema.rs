//! Schemas for types of Kubernetes itself, reduced to what a CRD needs, and for texts with a form of their own.

use k8s_openapi::api::{
    core::v1::{EnvVar, ResourceRequirements, Volume, VolumeMount},
    networking::v1::NetworkPolicyPeer,
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema, transform::transform_subschemas};
use serde_json::{Value, json};

use crate::etcd_options::{MANAGED, WITH_FIELD};

/// The schema of an upstream type without its descriptions, which `kubectl explain` has for the type itself
/// and which would make up most of the CRD.
pub(crate) fn embedded<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = T::json_schema(generator);
    strip_descriptions(&mut schema);
    schema
}

fn strip_descriptions(schema: &mut Schema) {
    schema.remove("description");
    transform_subschemas(&mut strip_descriptions, schema);
}

/// Environment variables of a container.
pub(crate) fn env(generator: &mut SchemaGenerator) -> Schema {
    list_by::<EnvVar>(generator, "name", 253)
}

/// Volumes of a pod.
pub(crate) fn volumes(generator: &mut SchemaGenerator) -> Schema {
    list_by::<Volume>(generator, "name", 63)
}

/// Where a container has volumes.
pub(crate) fn volume_mounts(generator: &mut SchemaGenerator) -> Schema {
    list_by::<VolumeMount>(generator, "mountPath", 63)
}

/// The sources that a NetworkPolicy admits.
pub(crate) fn network_peers(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "array", "maxItems": 64, "items": embedded::<NetworkPolicyPeer>(generator)})
}

/// A list with one entry for each value of `key`. Rules that compare the entries' names need a bound for them.
fn list_by<T: JsonSchema>(generator: &mut SchemaGenerator, key: &str, max_name: u8) -> Schema {
    let mut entry = embedded::<T>(generator);
    if let Some(name) = entry.pointer_mut("/properties/name") {
        *name = json!({"type": "string", "minLength": 1, "maxLength": max_name});
    }
    json_schema!({
        "type": "array",
        "maxItems": 16,
        "items": entry,
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": [key],
    })
}

/// A quantity that isn't negative, as a string or a whole number.
pub(crate) fn quantity(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-int-or-string": true,
        "anyOf": [{"type": "integer"}, {"type": "string"}],
        "maxLength": 32,
        "x-kubernetes-validations": [{
            "rule": "isQuantity(string(self)) && !string(self).startsWith('-')",
            "message": "must be a size like 512Mi, 8Gi or 1073741824",
        }],
    })
}

/// Resources of a container. The API server would refuse the StatefulSet with others, and with it all other changes.
///
/// Kubernetes 1.33 ignores the `maxLength` of an int-or-string when it estimates a rule's cost, and charges 3 MB for each
/// `string()` or `==` of one. The rules use `in` and lists of one element to stay within its budget.
pub(crate) fn resources(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = embedded::<ResourceRequirements>(generator);
    for field in ["limits", "requests"] {
        if let Some(amounts) = schema.pointer_mut(&format!("/properties/{field}")) {
            *amounts = json!({
                "type": "object",
                "maxProperties": 16,
                "additionalProperties": {
                    "x-kubernetes-int-or-string": true,
                    "maxLength": 32,
                    "x-kubernetes-validations": [{
                        "rule": "type(self) in [int] ? self >= 0 : isQuantity(self) && !self.startsWith('-')",
                        "message": "must be an amount like 500m, 2 or 4Gi",
                    }],
                },
                "x-kubernetes-validations": [{
                    "rule": "self.all(name, name.contains('/') || name in ['cpu', 'memory', 'ephemeral-storage'] \
                             || name.startsWith('hugepages-'))",
                    "message": "unknown resource: use cpu, memory or ephemeral-storage",
                }],
            });
        }
    }
    schema.insert(
        "x-kubernetes-validations".to_owned(),
        json!([{
            "rule": "!has(self.limits) || !has(self.requests) || self.requests.all(name, !(name in self.limits) \
                     || [self.limits[name]].all(limit, [self.requests[name]].all(request, \
                     !isQuantity(string(limit)) || !isQuantity(string(request)) \
                     || !quantity(string(limit)).isLessThan(quantity(string(request))))))",
            "fieldPath": ".requests",
            "message": "must not be larger than the limits: raise limits, or lower requests",
        }]),
    );
    schema
}

/// Labels that pods or Services get.
pub(crate) fn labels(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": {
            "type": "string",
            "maxLength": 63,
            "x-kubernetes-validations": [{
                "rule": "self.matches('^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$')",
                "message": "a label's value must consist of letters, digits, dashes, underscores and dots, and start and \
                     end with a letter or digit",
            }],
        },
        "x-kubernetes-validations": [qualified_names("[a-z0-9][-a-z0-9.]*")],
    })
}

/// Annotations that pods or Services get.
pub(crate) fn annotations(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 256,
        "additionalProperties": {"type": "string"},
        "x-kubernetes-validations": [qualified_names("[A-Za-z0-9][-A-Za-z0-9.]*")],
    })
}

/// The rule for names of labels and annotations, which may begin with a domain. Only those of annotations may have
/// upper-case letters there.
fn qualified_names(domain: &str) -> Value {
    let name = "[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?";
    json!({
        "rule": format!("self.all(name, name.matches('^({domain}/)?{name}$'))"),
        "message": "names must be like team or example.org/team: up to 63 letters, digits, dashes, underscores and dots, \
                    after an optional domain and a slash",
    })
}

/// The name of another object, or nothing.
pub(crate) fn object_name(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string",
        "maxLength": 253,
        "x-kubernetes-validations": [{
            "rule": "self.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?)?$')",
            "message": "must be the name of an object: lower-case letters, digits, dashes and dots, with a letter or digit \
                        at the start and end",
        }],
    })
}

/// The name of a storage class, or a dash for none.
pub(crate) fn storage_class(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = object_name(generator);
    if let Some(rule) = schema.pointer_mut("/x-kubernetes-validations/0/rule") {
        *rule = format!("self == '-' || {}", rule.as_str().unwrap_or_default()).into();
    }
    schema
}

/// References to the Secrets with which images are pulled.
pub(crate) fn pull_secrets(generator: &mut SchemaGenerator) -> Schema {
    let mut name = object_name(generator);
    name.insert("minLength".to_owned(), json!(1));
    name.insert(
        "description".to_owned(),
        json!("Name of a Secret in the same namespace."),
    );
    json_schema!({
        "type": "array",
        "maxItems": 16,
        "items": {"type": "object", "required": ["name"], "properties": {"name": name}},
    })
}

/// Hosts that a certificate is valid for.
pub(crate) fn hosts(_: &mut SchemaGenerator) -> Schema {
    let label = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
    json_schema!({
        "type": "array",
        "maxItems": 32,
        "items": {
            "type": "string",
            "maxLength": 253,
            "x-kubernetes-validations": [{
                "rule": format!("isIP(self) || self.matches('^([*][.])?{label}([.]{label})*$')"),
                "message": "must be an IP address or a DNS name in lower case, without a scheme or a port",
            }],
        },
    })
}

/// The image of a container.
pub(crate) fn image(_: &mut SchemaGenerator) -> Schema {
    let host = "([A-Za-z0-9][-A-Za-z0-9.]*|[[][0-9A-Fa-f:]+[]])(:[0-9]+)?/";
    let name = "[a-z0-9]+([._-]+[a-z0-9]+)*";
    let tag = ":[A-Za-z0-9_][-A-Za-z0-9_.]{0,127}";
    let digest = "@[a-z0-9]+:[0-9a-f]{32,}";
    json_schema!({
        "type": "string",
        "maxLength": 1024,
        "x-kubernetes-validations": [{
            "rule": format!("self.matches('^({host})?{name}(/{name})*({tag})?({digest})?$')"),
            "message": "must be an image like registry.example.org/etcd:v3.6.5; remove the field for the default",
        }],
    })
}

/// Options of etcd, by name.
pub(crate) fn options(_: &mut SchemaGenerator) -> Schema {
    let instead = |(name, field)| (name, format!("use {field} instead of {name}"));
    let remove = |name| (name, format!("remove {name}: Druid sets this option itself"));
    let refused: Vec<_> = WITH_FIELD
        .map(instead)
        .into_iter()
        .chain(MANAGED.map(remove))
        .collect();
    let names: Vec<_> = refused.iter().map(|(name, _)| format!("'{name}'")).collect();
    let advice = refused.iter();
    let advice = advice.map(|(name, advice)| format!("'{name}' in self ? '{advice}' : "));
    json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": {"type": "string", "maxLength": 1024},
        "x-kubernetes-validations": [{
            "rule": format!("!self.exists(name, name in [{}])", names.join(", ")),
            "message": "Druid sets some of these options itself: remove them, or use their fields",
            // A text that is put together would exceed the budget: the API server doesn't know how long it gets.
            "messageExpression": format!("{}''", advice.collect::<String>()),
        }],
    })
}
