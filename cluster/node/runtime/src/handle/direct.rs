//! Access to the sandboxes of a root through their shims, with or without a running agent.

use std::path::Path;
use std::time::Duration;

use base::Version;
use futures::future::join_all;

use super::containers::{ExecLifetime, exec};
use super::guards::state_of_guard;
use super::sandbox_entry::SandboxEntry;
use super::session::ExecSession;
use crate::error::{ExecError, RuntimeError};
use crate::spec::{ExecSpec, SandboxSpec};
use crate::status::{ContainerState, ContainerStatus};
use crate::wire::{self, ShimSpec, ShimState};

/// Timeout for a shim to list its containers.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Release of a shim or guard. Older ones are less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShimRelease {
    /// The process does not respond.
    Unknown,
    /// 0.5 or earlier.
    Unreported,
    /// The release that it reports.
    Reported(Version),
}

impl ShimRelease {
    fn from_report(release: Option<&str>) -> ShimRelease {
        release.and_then(Version::parse).map_or(ShimRelease::Unreported, ShimRelease::Reported)
    }
}

impl std::fmt::Display for ShimRelease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ShimRelease::Unknown => f.write_str("unknown"),
            ShimRelease::Unreported => f.write_str("0.5 or earlier"),
            ShimRelease::Reported(version) => version.fmt(f),
        }
    }
}

/// A sandbox with its containers, as they were when it was listed.
pub struct DirectSandbox {
    pub(super) entry: SandboxEntry,
    /// False: the shim did not respond, and `containers` is the state that it last saved.
    pub is_reachable: bool,
    pub containers: Vec<ContainerStatus>,
}

impl DirectSandbox {
    /// Returns all sandboxes of a root. Skips those that are being created or removed.
    pub async fn list(root: &Path) -> Result<Vec<DirectSandbox>, RuntimeError> {
        let dirs = crate::purge::list_dir(&root.join("sandboxes"))?;
        Ok(join_all(dirs.iter().map(|dir| Self::load(dir))).await.into_iter().flatten().collect())
    }

    async fn load(dir: &Path) -> Option<DirectSandbox> {
        let spec: ShimSpec = serde_json::from_slice(&std::fs::read(dir.join(wire::SPEC)).ok()?).ok()?;
        let entry = SandboxEntry::open(dir.to_owned(), spec).ok()?;
        let is_reachable = matches!(tokio::time::timeout(REPLY_TIMEOUT, entry.watch()).await, Ok(Ok(_)));
        let containers = if is_reachable {
            entry.state.lock().containers.values().cloned().collect()
        } else {
            serde_json::from_slice::<ShimState>(&std::fs::read(dir.join(wire::STATE)).ok()?).ok()?.containers
        };
        Some(DirectSandbox { entry, is_reachable, containers })
    }

    /// Returns the specification with which the sandbox was created.
    pub fn spec(&self) -> &SandboxSpec {
        &self.entry.spec.sandbox
    }

    /// Returns the containers that are known to run.
    pub fn running(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.containers.iter().filter(|status| self.is_reachable && status.state == ContainerState::Running)
    }

    /// Returns the release of its shim, or that of its guard if that is older, as after a rollback.
    pub async fn release(&self) -> ShimRelease {
        if !self.is_reachable {
            return ShimRelease::Unknown;
        }
        let shim = ShimRelease::from_report(self.entry.state.lock().release.as_deref());
        match tokio::time::timeout(REPLY_TIMEOUT, state_of_guard(&self.entry)).await {
            Ok(Ok(Some(guard))) => shim.min(ShimRelease::from_report(guard.release.as_deref())),
            Ok(Ok(None)) => shim,
            Ok(Err(_)) | Err(_) => ShimRelease::Unknown,
        }
    }

    /// Starts a process in a running container.
    pub async fn exec(&self, id: &str, spec: ExecSpec) -> Result<ExecSession, ExecError> {
        exec(&self.entry, id, spec, ExecLifetime::Session).await
    }
}
