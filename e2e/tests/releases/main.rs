//! Compares today's Druid with the interface of the last release, and opens what each release has stored.

mod comparison;
mod interface;
mod stored;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use testkit::machine::{built_binary, execute, tool};

use self::interface::Interface;

/// The interface of the last release.
const INTERFACE: &str = "e2e/releases/interface.txt";
/// Parts of that interface that were removed on purpose. The changelog gives the upgrade step for each.
const REMOVED: [&str; 0] = [];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The folders with the records.
fn releases() -> Result<Vec<PathBuf>> {
    let mut folders = files(&root().join("e2e/releases"))?;
    folders.retain(|path| path.is_dir());
    ensure!(!folders.is_empty(), "no release is recorded");
    Ok(folders)
}

fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}

#[test]
fn crds_protos_values_flags_and_metrics_of_the_last_release_still_exist() -> Result<()> {
    let today = Interface::of(&root(), &built_binary("")?, steward_proto::FILE_DESCRIPTOR_SET)?;
    let mut released: Interface = fs::read_to_string(root().join(INTERFACE))?.parse()?;
    released.remove(&REMOVED);
    let breaks = comparison::breaks(&released, &today);
    ensure!(breaks.is_empty(), "{}", breaks.join("\n"));
    Ok(())
}

#[tokio::test]
#[ignore = "a step of `just record-release`"]
async fn record_interface() -> Result<()> {
    let commit = std::env::var("DRUID_RELEASE")?;
    let built = tool("../releases")?.join(&commit);
    let (protos, descriptors) = (built.join("src/proto"), built.join("descriptors.bin"));
    let mut args = vec![
        format!("-I{}", protos.display()),
        format!("-o{}", descriptors.display()),
    ];
    args.extend(
        files(&protos.join("steward/v1"))?
            .iter()
            .map(|file| file.display().to_string()),
    );
    execute(
        tool("protoc")?,
        &args.iter().map(String::as_str).collect::<Vec<_>>(),
    )
    .await?;

    let interface = Interface::of(&built.join("src"), &built.join("bin"), &fs::read(descriptors)?)?;
    Ok(fs::write(root().join(INTERFACE), interface.to_string())?)
}
