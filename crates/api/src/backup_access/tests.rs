use serde_json::{Value, json};

use super::*;

const A: &str = "AGE-SECRET-KEY-1A";
const B: &str = "AGE-SECRET-KEY-1B";
/// Two lines, as `openssl rand -base64 64` prints them.
const HMAC: &str = "a key of at least\nthirty-two bytes";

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
        "hmac": {"k": HMAC},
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
    spec.access(Some(&secrets)).unwrap()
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
        ("/s3/endpoint", json!("'https://one'\r\n"), None),
        (
            "/s3",
            json!({"all.json": r#"{"endpoint": "https://two"}"#, "endpoint": "https://one"}),
            Some("OtherStore"),
        ),
        ("/s3/endpoint", json!("https://two"), Some("OtherStore")),
        ("/age", json!({"a": A, "b": B}), None),
        (
            "/age",
            json!({"renamed": format!("\u{feff}{A}\r\n# new\r\n{B}")}),
            None,
        ),
        ("/age/a", json!(format!("\u{200b}{A}")), None),
        (
            "/age",
            json!({"a": A, "b": "age1public"}),
            Some("EncryptionKeyMissing"),
        ),
        ("/age/a", json!(B), Some("EncryptionKeyMissing")),
        ("/age", json!(null), Some("EncryptionKeyMissing")),
        ("/spec/encryption", json!(null), Some("EncryptionKeyMissing")),
        (
            "/hmac/k",
            json!(format!("\u{feff}{HMAC}\n").replace('\n', "\r\n")),
            None,
        ),
        ("/hmac", json!({"k": HMAC, "l": "short"}), Some("NotSigned")),
        ("/hmac/k", json!(HMAC.to_uppercase()), Some("NotSigned")),
        ("/hmac", json!({"renamed": HMAC}), Some("NotSigned")),
        ("/spec/signing", json!(null), Some("NotSigned")),
        ("/spec/signing", json!({"policy": "Ignore"}), None),
    ] {
        let mismatch = access(&[(pointer, value.clone())]).opens(&chain).err();
        assert_eq!(
            mismatch.as_ref().map(|mismatch| mismatch.reason().as_str()),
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

#[test]
fn signing_keys_are_the_same_if_they_verify_the_same_signatures() {
    let keys = |file: &[u8]| {
        let entries = SecretData::from([("k".to_owned(), file.to_vec())]);
        BackupSecrets::new(&BackupSpec::default(), |_| entries.clone())
            .keys
            .signing
    };
    let utf16: Vec<u8> = HMAC.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(keys(&utf16), keys(HMAC.as_bytes()));
    // A space is part of a binary key.
    let binary = [0x80; 32];
    assert_ne!(keys(&binary), keys(&[&binary[..], b" "].concat()));
}

/// Stewards and hibernated Etcds keep the fingerprints that an earlier release has made.
#[test]
fn fingerprints_stay_the_same() {
    let chain = access(&[]).new_snapshot();
    assert_eq!(chain.keys.encryption[0].fingerprint, "76906c10f91f19c4");
    assert_eq!(chain.keys.signing[0].fingerprint, "9326605bede8464e");
    assert_eq!(chain.address.unwrap(), "258c58f283ef1b71");
}
