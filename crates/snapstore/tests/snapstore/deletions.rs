//! Retention deletes a chain of 1,500 deltas in S3, whose batches may fail in part or as a whole.

use std::fmt::Write as _;

use axum::response::Response;
use jiff::Timestamp;
use snapstore::{
    Object, Provider,
    retention::{Action, Decision, RetentionSummary, Rule, collect},
};

use crate::{
    common::contract::{delta, full},
    stub::{RecordedRequest, Stub, error, ok},
};

const DELTAS: i64 = 1500;

/// Returns the result, and the numbers of batches and of single deletions.
async fn delete_chain(stub: &Stub, prefix: &str) -> (RetentionSummary, [usize; 2]) {
    let deltas = (2..2 + DELTAS).map(|revision| delta(revision, revision, 0));
    let names: Vec<_> = [full(1, 0)].into_iter().chain(deltas).collect();
    let objects: Vec<_> = names
        .iter()
        .map(|name| Object {
            key: format!("{prefix}/v2/{name}"),
            size: 100,
            etag: None,
            last_modified: None,
            version: None,
            immutable_until: None,
        })
        .collect();
    let decisions: Vec<_> = names
        .iter()
        .zip(&objects)
        .map(|(name, object)| Decision {
            object,
            name: Some(name),
            manifest: None,
            action: Action::Delete,
            rule: Rule::OverLimit,
            until: None,
        })
        .collect();
    let store = stub.config(Provider::S3).open_without_manifests().unwrap();
    let summary = collect(store.objects(), &decisions, Timestamp::now()).await;
    let count = |method| {
        stub.requests()
            .iter()
            .filter(|request| request.method == method)
            .count()
    };
    (summary, ["POST", "DELETE"].map(count))
}

/// Answers as S3 does if a policy protects the keys that contain `protected`.
fn answer(request: &RecordedRequest, protected: &str) -> Response {
    match request.method.as_str() {
        "POST" if request.header("content-md5").is_none() => {
            error(400, "InvalidRequest", "Missing required header")
        }
        "POST" => {
            let mut result = String::new();
            for element in str::from_utf8(&request.body).unwrap().split("<Key>").skip(1) {
                let (key, _) = element.split_once("</Key>").unwrap();
                if key.contains(protected) {
                    write!(result, "<Error><Key>{key}</Key><Code>AccessDenied</Code></Error>").unwrap();
                } else {
                    write!(result, "<Deleted><Key>{key}</Key></Deleted>").unwrap();
                }
            }
            ok(format!("<DeleteResult>{result}</DeleteResult>"))
        }
        "DELETE" if request.uri.path().contains(protected) => error(403, "AccessDenied", "Access Denied"),
        "DELETE" => ok(""),
        _ => error(403, "AccessDenied", "Access Denied"),
    }
}

#[tokio::test]
async fn a_request_deletes_a_thousand_deltas() {
    for prefix in ["p", "a&b"] {
        let stub = Stub::start(|request, _| answer(request, "nothing")).await;
        let (summary, requests) = delete_chain(&stub, prefix).await;
        assert_eq!((summary.fulls, summary.deltas, requests), (1, 1500, [2, 1]));
    }
}

#[tokio::test]
async fn a_delta_that_stays_has_its_own_error_and_keeps_the_earlier_batches() {
    let stub = Stub::start(|request, _| answer(request, "-00001000-")).await;
    let (summary, requests) = delete_chain(&stub, "p").await;
    assert_eq!((summary.fulls, summary.deltas, requests), (0, 999, [1, 1]));
    let failed: Vec<_> = summary
        .failed
        .iter()
        .map(|failure| failure.name.clone())
        .collect();
    assert_eq!(failed, [Some(delta(1000, 1000, 0))]);
}

#[tokio::test]
async fn a_server_without_batches_is_asked_once() {
    let refusals: [fn() -> Response; 2] =
        [|| error(501, "NotImplemented", ""), || ok("<html>Welcome</html>")];
    for refusal in refusals {
        let stub = Stub::start(move |request, _| match request.method.as_str() {
            "POST" => refusal(),
            _ => answer(request, "nothing"),
        });
        let (summary, requests) = delete_chain(&stub.await, "p").await;
        assert_eq!((summary.fulls, summary.deltas, requests), (1, 1500, [1, 1501]));
    }
}
