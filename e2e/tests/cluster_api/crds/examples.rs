//! The API server knows every field of the manifests in `examples/`.

use anyhow::{Context, Result};
use kube::api::Patch;
use testkit::manifests::examples;

use super::support;

/// The API server accepts each example, with strict field validation.
#[tokio::test]
#[ignore = "needs the API server of the dev cluster"]
async fn accepts_every_example() -> Result<()> {
    let client = support::client().await?;
    for (file, manifest) in examples()? {
        let api = support::api_of(&client, "default", &manifest).await?;
        let name = manifest["metadata"]["name"].as_str().context("no name")?;
        api.patch(name, &support::apply(true), &Patch::Apply(&manifest))
            .await
            .with_context(|| file)?;
    }
    Ok(())
}
