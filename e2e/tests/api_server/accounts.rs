//! The admission policies that bind Druid's own accounts. The cases are in `accounts.yaml`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use e2e::{accounts::client_as, installation::ControlPlane};
use kube::{Client, client::Body};
use serde::Deserialize;
use serde_json::{Value, json};
use testkit::eventually::eventually;

#[derive(Deserialize)]
struct Cases {
    objects: Vec<Object>,
    requests: BTreeMap<String, Vec<Request>>,
}

#[derive(Deserialize)]
struct Object {
    path: String,
    body: Value,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    method: String,
    path: String,
    with: Option<Value>,
    pod: Option<Value>,
    /// A part of the refusal. Without one, the request must be admitted.
    refused: Option<String>,
    /// A part of the warning that `druid` gets, and of the refusal that the same account of `strict` gets.
    restricted: Option<String>,
}

#[tokio::test]
#[ignore = "needs kube-apiserver and helm"]
async fn accounts_write_only_what_is_theirs() -> Result<()> {
    let cases: Cases = serde_saphyr::from_str(include_str!("accounts.yaml"))?;
    let plane = ControlPlane::start().await?;
    plane.kubectl("create namespace team").await?;
    plane.kubectl("label namespace team tenant=a").await?;
    plane.install("druid", "profile=warn").await?;
    let values = "profile=restricted,scope.class=strict,scope.namespaceSelector.tenant=a,policy.localRoots={/backups},policy.volumes={csi}";
    plane.install("strict", values).await?;
    let admin = plane.api.client().await?;
    for object in &cases.objects {
        let (collection, body) = object.creation()?;
        send(&admin, "POST", collection, &body)
            .await
            .context(object.path.clone())?;
    }
    // The refusals show that the policies are loaded, so they come first.
    for refusals in [true, false] {
        for (caller, requests) in &cases.requests {
            let (account, pod) = caller.split_once('@').unzip();
            let client = client_as(plane.api.config().await?, account.unwrap_or(caller), pod)?;
            let strict = client_as(
                plane.api.config().await?,
                &caller.replace("druid:", "strict:"),
                None,
            )?;
            for request in requests
                .iter()
                .filter(|request| request.refused.is_some() == refusals)
            {
                let checked =
                    eventually(async || request.check(&client, &strict, &cases.objects).await).await;
                checked.with_context(|| format!("{caller}: {request:?}"))?;
            }
        }
    }
    Ok(())
}

impl Object {
    /// The path and the body of the request that creates it.
    fn creation(&self) -> Result<(&str, Value)> {
        let (collection, name) = self.path.rsplit_once('/').context("a name")?;
        let mut body = self.body.clone();
        body["metadata"]["name"] = json!(name);
        Ok((collection, body))
    }
}

impl Request {
    async fn check(&self, client: &Client, strict: &Client, objects: &[Object]) -> Result<()> {
        let mut answer = self.dry_run(client, objects).await;
        if let Some(cause) = &self.restricted {
            let warnings = answer?;
            ensure!(warnings.contains(cause), "the warnings are {warnings}");
            answer = self.dry_run(strict, objects).await;
        }
        match (answer, self.refused.as_ref().or(self.restricted.as_ref())) {
            (Ok(warnings), None) if !warnings.contains("ValidatingAdmissionPolicy") => Ok(()),
            (Err(error), Some(cause)) if error.to_string().contains(cause) => Ok(()),
            (answer, _) => bail!("{answer:?}"),
        }
    }

    async fn dry_run(&self, client: &Client, objects: &[Object]) -> Result<String> {
        let mut body = self.with.clone().unwrap_or_else(|| json!({}));
        if let Some(pod) = &self.pod {
            body["spec"]["template"]["spec"] = pod.clone();
        }
        let mut path = self.path.clone();
        if self.method == "POST" {
            let object = objects.iter().find(|object| object.path == self.path);
            let (collection, mut whole) = object.context("the object")?.creation()?;
            merge(&mut whole, &body);
            (path, body) = (collection.to_owned(), whole);
        } else if self.method == "DELETE" {
            // The API server ignores the query of a deletion that has a body.
            body["dryRun"] = json!(["All"]);
        } else if body.get("status").is_some() {
            path.push_str("/status");
        }
        send(client, &self.method, &format!("{path}?dryRun=All"), &body).await
    }
}

/// Returns the warnings of a request that is admitted.
async fn send(client: &Client, method: &str, path: &str, body: &Value) -> Result<String> {
    let format = if method == "PATCH" {
        "merge-patch+json"
    } else {
        "json"
    };
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", format!("application/{format}"))
        .body(Body::from(serde_json::to_vec(body)?))?;
    let (head, answer) = client.send(request).await?.into_parts();
    let answer: Value = serde_json::from_slice(&answer.collect_bytes().await?)?;
    // The name is checked after admission.
    ensure!(
        head.status.is_success() || answer["reason"] == "AlreadyExists",
        "{answer}"
    );
    let warnings: Vec<_> = head.headers.get_all(http::header::WARNING).iter().collect();
    Ok(format!("{warnings:?}"))
}

/// A field that is `null` stays, and the API server drops it.
fn merge(object: &mut Value, patch: &Value) {
    match patch.as_object() {
        Some(fields) if object.is_object() => {
            for (key, value) in fields {
                merge(&mut object[key], value);
            }
        }
        _ => object.clone_from(patch),
    }
}
