//! Runs the commands of the runbooks.

use std::{fs, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use e2e::{TestNamespace, namespace::WAIT_TIMEOUT};
use tempfile::TempDir;
use testkit::machine::built_binary;
use tokio::{process::Command, time::timeout};

/// Answers druidctl's questions, and accepts the exit code with which it reports a finding.
const PRELUDE: &str = r#"
druidctl() {
  case "$3 $4" in
    recover*) "$DRUIDCTL" "$@" <<<"$etcd" ;;
    replace*) "$DRUIDCTL" "$@" --yes ;;
    status* | "backups verify") "$DRUIDCTL" "$@" || (($? == 1)) ;;
    *) "$DRUIDCTL" "$@" ;;
  esac
}
"#;

/// The shell of a person who has got an alert about the Etcd `t1`.
pub(super) struct OnCall {
    variables: String,
    folder: TempDir,
}

impl OnCall {
    /// `variables` are further assignments, like `pod=t1-0`.
    pub(super) fn new(ns: &TestNamespace, variables: &str) -> Result<Self> {
        Ok(Self {
            variables: format!("ns={} etcd=t1 {variables}", ns.name),
            folder: TempDir::new()?,
        })
    }

    /// Puts a file into the working directory.
    pub(super) fn save(&self, file: &str, content: &str) -> Result<()> {
        Ok(fs::write(self.folder.path().join(file), content)?)
    }

    pub(super) async fn follow(&self, alert: &str) -> Result<()> {
        self.run(alert, "Look").await?;
        self.run(alert, "Repair").await
    }

    /// Runs the commands below one heading.
    pub(super) async fn run(&self, alert: &str, heading: &str) -> Result<()> {
        let page = fs::read_to_string(format!(
            "{}/../docs/runbooks/{alert}.md",
            env!("CARGO_MANIFEST_DIR")
        ))?;
        let section = page.split("\n## ").find(|section| section.starts_with(heading));
        let blocks = section.unwrap_or_default().split("```sh\n").skip(1);
        let commands: String = blocks.filter_map(|block| block.split("```").next()).collect();
        ensure!(!commands.is_empty(), "{alert} has no commands below {heading}");
        let script = format!("{}{PRELUDE}{commands}", self.variables);
        let output = Command::new("bash")
            .args(["-euxo", "pipefail", "-c", &script])
            .env("DRUIDCTL", built_binary("druidctl")?)
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = timeout(WAIT_TIMEOUT, output).await.context(commands)??;
        let printed = [output.stdout, output.stderr].concat();
        ensure!(
            output.status.success(),
            "{alert}: {}",
            String::from_utf8_lossy(&printed)
        );
        Ok(())
    }
}
