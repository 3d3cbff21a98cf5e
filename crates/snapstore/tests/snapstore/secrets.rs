//! Secrets as people and their tools write them.

use std::fs;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use snapstore::{Body, Environment, Provider, Result};

use crate::{
    responses::{accepting_uploads, creates_object},
    stub::RecordedRequest,
};

/// The request that uploads an object, with a clean Secret in which `changes` replace the keys of the same names.
async fn upload(changes: &[(&str, &[u8])]) -> Result<RecordedRequest> {
    let stub = accepting_uploads().await;
    let folder = tempfile::tempdir().unwrap();
    let mut files: Vec<(&str, &[u8])> = vec![
        ("region", b"r1"),
        ("accessKeyID", b"id"),
        ("secretAccessKey", b"secret"),
    ];
    files.retain(|(name, _)| {
        !changes
            .iter()
            .any(|(changed, _)| changed.eq_ignore_ascii_case(name))
    });
    for (name, value) in files.iter().chain(changes) {
        fs::write(folder.path().join(name), value).unwrap();
    }
    let mut config = stub.config(Provider::S3);
    config.environment =
        Environment::from_iter([("AWS_APPLICATION_CREDENTIALS", folder.path().to_str().unwrap())]);
    config
        .open_without_manifests()?
        .objects()
        .put("v2/x", Body::from_bytes("x"))
        .await?;
    Ok(stub.requests().into_iter().find(creates_object).unwrap())
}

const JSON: &[u8] = br#"{"Region": " r1", "access_key_id": "id", "secretAccessKey": "secret",
    "sseCustomerKey": "", "roleARN": null, "sseKmsKeyID": null}"#;

#[tokio::test]
async fn stray_characters_and_unset_values_change_nothing() {
    for change in [
        ("accessKeyID", &b"\n id \r\n"[..]),
        ("accessKeyID", b"\xef\xbb\xbfid"),
        ("accessKeyID", b"\xff\xfei\0d\0\r\0\n\0"),
        ("ACCESSKEYID", b"\"id\""),
        ("roleARN", b"<no value>"),
        ("trustedCaCert", b"null\n"),
        ("s3ForcePathStyle", b"Yes"),
        ("sseCustomerKey", b"\n"),
        ("S3.JSON", JSON),
    ] {
        let request = upload(&[change]).await.unwrap();
        let authorization = request.header("authorization").unwrap();
        assert!(
            authorization.contains("=id/")
                && authorization.contains("/r1/")
                && !authorization.contains("encryption"),
            "{change:?}: {authorization}"
        );
    }
}

#[tokio::test]
async fn errors_name_the_key_and_the_cause_but_not_the_value() {
    for (key, value, cause) in [
        ("accessKeyID", &b"hidden\nline"[..], "line break"),
        ("sessionToken", b"hidden\xfc", "UTF-8"),
        ("region", b" \n", "missing"),
        ("insecureSkipVerify", b"hidden", "neither true nor false"),
        ("requestChecksumCalculation", b"hidden", "when_required"),
        ("trustedCaCert", b"hidden", "PEM"),
        ("sseCustomerKey", b"hidden\xff", "32 bytes"),
        ("sseCustomerKey", b"<no value>", "32 bytes"),
        ("sseCustomerAlgorithm", b"AES256", "without sseCustomerKey"),
        ("sseKmsKeyID", b"null", "placeholder"),
        ("s3.json", b"{hidden", "line 1"),
    ] {
        let error = upload(&[(key, value)]).await.unwrap_err().to_string();
        assert!(
            error.contains(key) && error.contains(cause) && !error.contains("hidden"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn every_form_of_a_customer_key_encrypts() {
    // It begins like UTF-16, and ends like a line.
    let key = [&b"\xff\xfe"[..], &[7; 29], b"\n"].concat();
    let encoded = BASE64_STANDARD.encode(&key);
    for form in [
        [&key[..], b"\r\n"].concat(),
        key,
        format!("\u{feff}{encoded}\n").into_bytes(),
    ] {
        let files = [("sse_customer_key", &form[..]), ("s3.json", JSON)];
        for files in [&files[..1], &files] {
            let request = upload(files).await.unwrap();
            assert_eq!(
                request.header("x-amz-server-side-encryption-customer-key"),
                Some(encoded.as_str())
            );
        }
    }
}
