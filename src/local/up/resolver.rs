//! The name servers of the nodes. A node has its own network namespace, without the host's loopback addresses.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::local::local_cluster::layout::{Cluster, Files, switch_address};
use crate::support::{config, private_files};

/// Returns the name server to which the balancer relays, if the host has only loopback ones, as in a network of Docker.
/// Without egress, no query leaves the cluster.
pub fn relayed(cluster: &Cluster) -> Result<Option<SocketAddr>> {
    if !cluster.egress {
        return Ok(None);
    }
    let servers = config::name_servers(&config::resolv_conf())?;
    Ok(servers.first().copied().filter(|_| servers.iter().all(|server| server.ip().is_loopback())))
}

/// Returns the resolv.conf of the nodes, and writes it if it differs from the host's.
pub fn resolv_conf(files: &Files, cluster: &Cluster) -> Result<PathBuf> {
    let of_host = config::resolv_conf();
    if relayed(cluster)?.is_none() {
        return Ok(of_host);
    }
    let text = base::system_file::read(&of_host).with_context(|| format!("read {}", of_host.display()))?;
    let path = files.root.join("run/resolv.conf");
    private_files::write(&path, with_relay(&text).as_bytes())?;
    Ok(path)
}

fn with_relay(text: &str) -> String {
    let others: Vec<&str> =
        text.lines().filter(|line| !line.trim_start().starts_with("nameserver")).collect();
    format!("nameserver {}\n{}\n", switch_address(), others.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_servers_are_replaced() {
        let text = with_relay("search test\nnameserver 127.0.0.11\noptions ndots:0");
        assert_eq!(text, "nameserver 10.200.0.1\nsearch test\noptions ndots:0\n");
    }
}
