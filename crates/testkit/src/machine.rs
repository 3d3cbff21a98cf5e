//! What scenarios use of the machine that they run on: free ports, the programs of this workspace, and tools that
//! `e2e/cluster/build.sh` builds.

use std::{
    env, fs,
    path::{Path, PathBuf},
    str::FromStr,
};

use anyhow::Context as _;
use serde_json::json;

pub use crate::ports::free_port;

/// Writes a kubeconfig for a server that asks for nothing.
pub fn write_kubeconfig(url: &str, file: &Path) -> anyhow::Result<()> {
    let text = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c", "users": [{"name": "u", "user": {}}],
        "clusters": [{"name": "k", "cluster": {"server": url}}],
        "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
    });
    Ok(fs::write(file, text.to_string())?)
}

/// A program that cargo built into the target folder of this test or bench, or with the profile that `DRUID_PROGRAMS`
/// names.
pub fn built_binary(name: &str) -> anyhow::Result<PathBuf> {
    let test = env::current_exe()?;
    // Cargo doesn't promise how deep it puts a test. The folder of the profile is the one with its lock.
    let folder = test
        .ancestors()
        .find(|folder| folder.join(".cargo-lock").exists())
        .with_context(|| format!("{} isn't in a target folder of cargo", test.display()))?;
    let profile = env::var_os("DRUID_PROGRAMS").map(|profile| folder.with_file_name(profile));
    Ok(profile.as_deref().unwrap_or(folder).join(name))
}

/// A tool, or a folder of tools, that `e2e/cluster/build.sh` has built.
pub fn tool(name: &str) -> anyhow::Result<PathBuf> {
    let cache = env::var("DRUID_DEV_CACHE").map(PathBuf::from).or_else(|_| {
        let cache = env::var("XDG_CACHE_HOME").or_else(|_| env::var("HOME").map(|home| home + "/.cache"));
        cache.map(|cache| PathBuf::from(cache).join("druid-dev"))
    })?;
    Ok(cache.join("bin").join(name))
}

/// Runs a program to its successful end, and returns what it has printed.
pub async fn execute(program: impl AsRef<Path>, args: &[&str]) -> anyhow::Result<String> {
    let program = program.as_ref();
    let output = tokio::process::Command::new(program).args(args).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(
        output.status.success(),
        "{} {args:?}: {errors}",
        program.display()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The value of an environment variable, or the default.
pub fn setting<T: FromStr>(variable: &str, default: T) -> anyhow::Result<T> {
    match env::var(variable) {
        Ok(text) => text.parse().ok().with_context(|| format!("{variable}={text}")),
        Err(_) => Ok(default),
    }
}
