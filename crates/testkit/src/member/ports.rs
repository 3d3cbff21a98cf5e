//! The ports of a member.

use crate::machine::free_port;

#[derive(Debug, Clone, Copy)]
pub(super) struct Ports {
    pub(super) client: u16,
    pub(super) peer: u16,
    pub(super) metrics: u16,
    pub(super) launcher: u16,
    pub(super) api: u16,
    pub(super) health: u16,
}

impl Ports {
    pub(super) fn free() -> anyhow::Result<Self> {
        Ok(Self {
            client: free_port()?,
            peer: free_port()?,
            metrics: free_port()?,
            launcher: free_port()?,
            api: free_port()?,
            health: free_port()?,
        })
    }
}
