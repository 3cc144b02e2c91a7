//! Chooses the port of a new cluster's API.

use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result};

use super::start::refuse_busy_port;
use crate::local_cluster;
use crate::local_cluster::layout::API_PORT;
use host::data_dir::{self, DEFAULT_NAME};

/// Below the ports of outgoing connections, which could take the port of a stopped cluster.
const PORTS: Range<u16> = 20_000..30_000;
const ATTEMPTS: usize = 200;

/// Returns the usual port if it is free, unless the cluster has a name of its own.
pub fn for_new_cluster(root: &Path) -> Result<u16> {
    let is_default = data_dir::name_of(root).is_none_or(|name| name == DEFAULT_NAME);
    if is_default && refuse_busy_port(API_PORT).is_ok() { Ok(API_PORT) } else { free_port() }
}

/// Returns a port that no program and no stopped cluster of this user has. It is random, because clusters may be created
/// at the same time.
pub fn free_port() -> Result<u16> {
    let clusters = data_dir::clusters().into_values().filter_map(|dir| local_cluster::load(&dir).ok());
    let taken: Vec<u16> = clusters.map(|(_, cluster)| cluster.port).collect();
    std::iter::repeat_with(|| rand::random_range(PORTS))
        .take(ATTEMPTS)
        .find(|port| !taken.contains(port) && refuse_busy_port(*port).is_ok())
        .context("no free port was found: set --port")
}
