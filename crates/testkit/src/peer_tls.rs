//! Switches TLS between the members of a rig.

use anyhow::ensure;

use crate::rig::{Rig, Setup};

/// Other options have the URL too, and may have it earlier.
pub fn listens_for_peers(config: &str, url: &str) -> bool {
    let mut lines = config.lines();
    lines.any(|line| line.starts_with("listen-peer-urls") && line.contains(url))
}

impl Rig {
    /// Starts a cluster whose members reach peers of both schemes, so that peer TLS can be switched.
    pub async fn start_with_mixed_schemes(setup: Setup, peer_tls: bool) -> anyhow::Result<Self> {
        let mut rig = Self::new(setup)?;
        for member in &mut rig.members {
            (member.peer_tls, member.mixed_peer_schemes) = (peer_tls, true);
        }
        rig.reconfigure()?;
        rig.start_all()?;
        rig.wait_until_ready().await?;
        Ok(rig)
    }

    /// Switches peer TLS on or off for all members, and restarts their stewards.
    pub fn switch_peer_tls(&mut self, on: bool) -> anyhow::Result<()> {
        for member in &mut self.members {
            member.peer_tls = on;
        }
        self.reconfigure()?;
        self.members.iter_mut().try_for_each(|member| {
            member.kill_steward();
            member.start_steward()
        })
    }

    /// Leaves a member with peer TLS in the configuration of its steward, and without it in that of its etcd.
    pub fn revert_peer_tls_only_for_etcd(&mut self, member: usize) -> anyhow::Result<()> {
        let file = self.members[member]
            .volume()
            .with_file_name("config/steward.yaml");
        self.members[member].peer_tls = true;
        self.reconfigure()?;
        let outdated = std::fs::read(&file)?;
        self.members[member].peer_tls = false;
        self.reconfigure()?;
        Ok(std::fs::write(&file, outdated)?)
    }

    /// Waits until all members serve their peers with the configured scheme, and are ready.
    pub async fn wait_until_switched(&self) -> anyhow::Result<()> {
        self.wait_until("all members have switched", async || {
            for member in &self.members {
                let config = member.running_config()?;
                ensure!(listens_for_peers(&config, &member.listen_peer_url()), "{config}");
            }
            Ok(())
        })
        .await?;
        self.wait_until_ready().await
    }

    pub async fn wait_until_refused(&self, member: usize, condition: &str) -> anyhow::Result<()> {
        self.wait_until(&format!("t1-{member} refuses the scheme"), async || {
            let (reason, message) = self.members[member].condition(condition).await?;
            ensure!(reason == "PeerTLSMismatch", "{reason}: {message}");
            ensure!(message.contains("spec.etcd.peerUrlTls"), "{message}");
            Ok(())
        })
        .await
    }
}
