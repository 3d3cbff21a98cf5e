use serde_json::{Value, json};

use super::*;

const A: &str = "AGE-SECRET-KEY-1A";
const B: &str = "AGE-SECRET-KEY-1B";

/// An encrypted and signed Etcd with its Secrets, after the values at these JSON pointers were replaced.
fn access(changes: &[(&str, Value)]) -> BackupAccess {
    let mut world = json!({
        "spec": {
            "store": {"provider": "S3", "container": "bkp", "prefix": "p", "secretRef": {"name": "s3"}},
            "encryption": {"secretRef": {"name": "age"}},
            "signing": {"secretRef": {"name": "hmac"}, "policy": null},
        },
        "s3": {"endpoint": "https://one", "secretAccessKey": "old"},
        "age": {"a": A},
        "hmac": {"k": "one"},
    });
    for (pointer, value) in changes {
        *world.pointer_mut(pointer).unwrap() = value.clone();
    }
    let spec: BackupSpec = serde_json::from_value(world["spec"].clone()).unwrap();
    let secrets = BackupSecrets::new(&spec, |role| {
        let entries = role.secret_name(&spec).and_then(|name| world[name].as_object());
        let entries = entries.into_iter().flatten();
        entries
            .map(|(name, text)| (name.clone(), text.as_str().unwrap().into()))
            .collect()
    });
    BackupAccess::primary(&spec, Some(&secrets)).unwrap()
}

#[test]
fn only_changes_that_matter_to_a_restore_are_mismatches() {
    let chain = access(&[]).new_snapshot();
    for (pointer, value, expected) in [
        ("/spec/store/provider", json!("aws"), None),
        ("/spec/store/prefix", json!("q"), Some("OtherStore")),
        ("/s3/secretAccessKey", json!("new"), None),
        (
            "/s3",
            json!({"all.json": r#"{"endpoint": "https://one/"}"#}),
            None,
        ),
        ("/s3/endpoint", json!("https://two"), Some("OtherStore")),
        ("/age", json!({"a": A, "b": B}), None),
        (
            "/age",
            json!({"renamed": format!("\u{feff}{A}\r\n# new\r\n{B}")}),
            None,
        ),
        ("/age/a", json!(B), Some("EncryptionKeyMissing")),
        ("/age", json!(null), Some("EncryptionKeyMissing")),
        ("/spec/encryption", json!(null), Some("EncryptionKeyMissing")),
        ("/hmac/k", json!("\u{feff}one\r\n"), None),
        ("/hmac/k", json!("two"), Some("NotSigned")),
        ("/hmac", json!({"renamed": "one"}), Some("NotSigned")),
        ("/spec/signing", json!(null), Some("NotSigned")),
        ("/spec/signing", json!({"policy": "Ignore"}), None),
    ] {
        let mismatch = access(&[(pointer, value.clone())]).opens(&chain).err();
        assert_eq!(
            mismatch.as_ref().map(Mismatch::reason),
            expected,
            "{pointer}: {value}"
        );
    }
}

#[test]
fn a_chain_needs_the_keys_of_all_its_snapshots_and_no_others() {
    let (both, only_new) = (
        access(&[("/age", json!({"a": A, "b": B}))]),
        access(&[("/age", json!({"b": B}))]),
    );
    assert_eq!(only_new.opens(&both.new_snapshot()), Ok(()));
    let mut chain = access(&[]).new_snapshot();
    chain.extend(&both.new_snapshot());
    chain.extend(&both.new_snapshot());
    assert_eq!(chain, both.any_chain());
    assert_eq!(
        only_new.opens(&chain),
        Err(Mismatch::EncryptionKeyMissing("a".to_owned()))
    );
}

#[test]
fn a_chain_from_before_its_protection_is_a_mismatch() {
    let plain = access(&[("/spec/encryption", Value::Null)]).new_snapshot();
    assert_eq!(access(&[]).opens(&plain), Err(Mismatch::NotEncrypted));
    let unsigned = access(&[("/spec/signing", Value::Null)]).new_snapshot();
    assert_eq!(access(&[]).opens(&unsigned), Err(Mismatch::NotSigned));
    assert_eq!(
        access(&[("/spec/signing/policy", json!("IfPresent"))]).opens(&unsigned),
        Ok(())
    );
}

/// Stewards and hibernated Etcds keep the fingerprints that an earlier release has made.
#[test]
fn fingerprints_stay_the_same() {
    assert_eq!(
        access(&[]).new_snapshot().keys.encryption[0].fingerprint,
        "76906c10f91f19c4"
    );
}
