//! The file of `-f`.

use std::fs;

use api::labels::annotation::ADOPTED_BY;
use serde_json::{Value, json};

use super::{NEW, World};
use crate::adopt::{decision::Step, file, obstacles::of_file};

const CLEAN: &str = "metadata:\n  name: main\nspec:\n  storageClass: fast\n";

fn save(bytes: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
    let saved = tempfile::NamedTempFile::new().unwrap();
    fs::write(saved.path(), bytes).unwrap();
    saved
}

fn read(bytes: impl AsRef<[u8]>) -> Result<Value, String> {
    file::read(save(bytes).path()).map_err(|error| error.to_string())
}

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let expected = json!({"metadata": {"name": "main"}, "spec": {"storageClass": "fast"}});
    let utf16: Vec<_> = format!("\u{feff}{CLEAN}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let texts = [
        format!("\u{feff}{CLEAN}"),
        CLEAN.replace('\n', "\r\n"),
        format!("---\n{CLEAN}---\n"),
        format!("{CLEAN}status: {{ready: true}}\n"),
        format!("#\u{a0}“the\u{a0}Etcd”\n{CLEAN}"),
    ];
    for bytes in texts.map(String::into_bytes).into_iter().chain([utf16]) {
        assert_eq!(read(&bytes), Ok(expected.clone()), "{bytes:?}");
    }
}

#[test]
fn a_slip_is_named() {
    for (old, new, expected) in [
        ("name: ", "name:\u{a0}", "line 2 has a no-break space"),
        ("  storage", "\u{2003} storage", "line 4 has an unusual space"),
        ("fast", "fast\u{200b}", "line 4 has an invisible character"),
        ("fast", "“fast”", "line 4 has a typographic quote"),
        ("name: ", "name:", "must be a map, but is \"name:main\""),
        ("main", "My etcd", "metadata.name is \"My etcd\""),
        ("metadata", "metdata", "\"metdata\" is at the top level"),
        ("spec:", "kind: Secret\nspec:", "kind is \"Secret\""),
        ("spec:", "---\nspec:", "2 documents"),
        ("fast", "fast\n  storageClass: slow", "storageClass"),
        (CLEAN, "", "is empty"),
    ] {
        let error = read(CLEAN.replace(old, new)).unwrap_err();
        assert!(error.contains(expected), "{new:?}: {error}");
        let for_abort = file::read_unchecked(save(CLEAN.replace(old, new)).path());
        let is_yaml = !new.contains("slow") && !new.starts_with(['\u{2003}']) && new != "name:\u{a0}";
        assert!(for_abort.is_ok() || !is_yaml, "{new:?}: {for_abort:?}");
    }
}

#[test]
fn an_unknown_field_is_told_from_other_refusals() {
    let refusal = "failed to create typed patch object (shop/main; Kind=Etcd): .spec.backup.stor: field not declared in schema";
    let written = json!({"spec": {"backup": {"stor": {}}}});
    let error = file::check_fields(refusal, &written).unwrap_err().to_string();
    assert!(
        error.starts_with("an Etcd has no field \"spec.backup.stor\""),
        "{error}"
    );
    assert!(file::check_fields("spec.replicas: must be odd", &written).is_ok());

    let refusal = refusal.replace("backup.stor", "imagePullSecrets");
    let error = file::check_fields(&refusal, &written).unwrap_err().to_string();
    assert!(
        error.contains("update Druid, or drop the setting with `spec.imagePullSecrets: null`"),
        "{error}"
    );
}

#[test]
fn a_field_without_a_value_is_named_unless_it_takes_a_setting_back() {
    let mut world = World::new(3);
    world.wishes.etcd["spec"]["storageClas"] = Value::Null;
    world.wishes.etcd["spec"]["etcd"] = json!({"extraOptions": {"election-timeout": null}});
    assert_eq!(file::blanks(&world.facts()), ["spec.storageClas"]);
}

#[test]
fn a_changed_file_is_never_ignored() {
    let mut world = World::new(3);
    world.write(&json!({"storageClass": "fast", "etcd": {"quota": 268_435_456}, "volumes": [{"name": "ca", "emptyDir": {}}]}));
    world.take(&Step::CreateEtcd);
    assert!(of_file(&world.facts()).is_none(), "it may be another cluster");
    world.set["metadata"]["annotations"] = json!({ADOPTED_BY: NEW});
    assert_eq!(
        (of_file(&world.facts()), world.notices("keeps spec")),
        (None, Vec::new())
    );

    world.write(
        &json!({"storageClass": null, "storageClas": "slow", "backup": {"store": {"container": "other"}}}),
    );
    let found = of_file(&world.facts()).unwrap();
    for field in ["spec.backup.store.container", "spec.storageClas"] {
        assert!(found.message.contains(field), "{found:?}");
    }
    let patch = json!({"spec": {"backup": {"store": {"container": "other"}}, "storageClas": "slow"}});
    assert!(found.remedy.contains(&format!("-p '{patch}'")), "{found:?}");
    assert_eq!(world.notices("keeps spec.storageClass,").len(), 1);
}

#[test]
fn the_text_of_users_stays_text() {
    for value in [
        "\"\u{a0}a \\\" # \u{200b}\"",
        "'it''s\u{a0}'",
        "\"one\n    \u{a0}two\"",
        "|\n    “one”\n\n    \u{a0}two",
        "10\u{a0}GB, “fast”",
        "{\"a\":\"\u{a0}\"}",
    ] {
        let text = format!("spec:\n  note: {value}\n");
        assert!(read(&text).is_ok(), "{value:?}: {:?}", read(&text));
        let error = read(format!("{text}  next:\u{a0}1\n")).unwrap_err();
        assert!(error.contains("no-break space"), "{value:?}: {error}");
    }
}

#[test]
fn another_namespace_is_only_named() {
    let mut world = World::new(3);
    world.wishes.etcd = read("metadata: {namespace: other}\nspec: {}").unwrap();
    assert_eq!(world.facts().manifest["metadata"]["namespace"], "shop");
    assert_eq!(
        world.notices("\"other\" for the field metadata.namespace").len(),
        1
    );
}
