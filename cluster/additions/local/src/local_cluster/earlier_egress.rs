//! Removes the egress of a cluster that release 0.4 or an earlier one has started: pasta or slirp4netns, or a link and NAT on
//! the host. IP forwarding stays on, because other programs may depend on it by now.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::layout::{Cluster, Files};
use super::switch::in_namespace;
use host::process::Process;

/// Removes the parts that exist.
pub fn remove(files: &Files, cluster: &Cluster) -> Result<()> {
    if let Some(process) = Process::find(&files.process("egress"))? {
        process.stop(Duration::from_secs(2))?;
    }
    // The link and the table have the same name.
    let name = format!("trireme-{}", cluster.id);
    if rustix::net::netdevice::name_to_index(UnixDatagram::unbound()?, &name).is_err() {
        return Ok(());
    }
    let name: &'static str = name.leak();
    network::kernel::nat::remove(name).context("remove NAT on the host")?;
    in_namespace(Path::new("/proc/self/ns/net"), move |links| async move { links.delete(name).await })
}
