//! Compiles `proto/steward/v1`, and keeps the descriptors for gRPC reflection.

use std::{env, error::Error, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    let files = [
        "bootstrap",
        "keys",
        "maintenance",
        "members",
        "operations",
        "results",
        "snapshots",
        "users",
    ]
    .map(|name| root.join(format!("steward/v1/{name}.proto")));
    println!("cargo::rerun-if-changed={}", root.display());

    tonic_prost_build::configure()
        .file_descriptor_set_path(PathBuf::from(env::var("OUT_DIR")?).join("steward.bin"))
        .boxed(".steward.v1.Operation.result.restore_keys")
        .compile_protos(&files, &[root])?;
    Ok(())
}
