//! The options that an Etcd can set exist in the versions of etcd that are said to know them, and in no others.

use std::process::Command;

use anyhow::ensure;
use etcd_controller::extra_options::{EtcdOption, Kind, OPTIONS};
use testkit::machine::tool;

/// Options whose flag has another name than the option in the configuration file.
const OTHER_FLAGS: [(&str, &str); 1] = [(
    "experimental-snapshot-catch-up-entries",
    "experimental-snapshot-catchup-entries",
)];

/// Whether etcd accepts the flag. With `--version` it parses all flags, and ends.
fn knows(etcd: &std::path::Path, option: &EtcdOption) -> anyhow::Result<bool> {
    let renamed = OTHER_FLAGS.iter().find(|(name, _)| *name == option.name);
    let flag = renamed.map_or(option.name, |(_, flag)| flag);
    let value = match option.kind {
        Kind::Boolean => "true",
        Kind::Duration => "1s",
        Kind::Integer => "1",
        Kind::List | Kind::Text => "",
    };
    let output = Command::new(etcd)
        .args([format!("--{flag}={value}"), "--version".to_owned()])
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    Ok(!errors.contains("flag provided but not defined"))
}

/// UPG-22: etcd ignores unknown options in its configuration file, so that the list has to be right.
#[test]
fn upg_22_options_are_those_of_each_version() -> anyhow::Result<()> {
    let mut differences = Vec::new();
    for minor in [5, 6, 7] {
        let etcd = tool(&format!("etcd-3.{minor}/etcd"))?;
        for option in OPTIONS {
            let expected = option.since <= minor && option.until.is_none_or(|until| minor <= until);
            if knows(&etcd, option)? != expected {
                differences.push(format!("etcd 3.{minor}: {}, expected {expected}", option.name));
            }
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}
