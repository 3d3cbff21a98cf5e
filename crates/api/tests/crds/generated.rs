//! The generated CRDs and the API reference in the repository are up to date.

use std::process::Command;

/// Fails if a field was added without `just generate`.
#[test]
fn crds_and_reference_are_up_to_date() {
    for what in ["crds", "docs"] {
        let output = Command::new(env!("CARGO_BIN_EXE_crdgen"))
            .args([what, "--check"])
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// An unknown argument doesn't mean "write everything".
#[test]
fn unknown_arguments_are_refused() {
    let output = Command::new(env!("CARGO_BIN_EXE_crdgen"))
        .arg("--chek")
        .output()
        .unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("usage:"));
}
