//! Compares today's Druid with what `e2e/releases` has recorded of each release. Additions are always allowed.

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

const INTERFACE: &str = "interface.txt";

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
fn crds_protos_values_flags_and_metrics_of_each_release_still_exist() -> Result<()> {
    let today = Interface::of(&root(), &built_binary("")?, steward_proto::FILE_DESCRIPTOR_SET)?;
    for release in releases()? {
        let released = fs::read_to_string(release.join(INTERFACE))?.parse()?;
        let breaks = comparison::breaks(&released, &today);
        ensure!(breaks.is_empty(), "{}:\n{}", release.display(), breaks.join("\n"));
    }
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
    let folder = root().join("e2e/releases").join(commit);
    fs::create_dir_all(&folder)?;
    Ok(fs::write(folder.join(INTERFACE), interface.to_string())?)
}
