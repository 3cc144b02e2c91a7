//! The name servers to which the cluster DNS forwards. They change when the machine joins another network.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Result;
use tokio::sync::watch;

use super::Settings;
use terminal::families;

/// Returns the current name servers. Must be called in a runtime.
pub fn follow(settings: &Settings) -> Result<watch::Receiver<Vec<SocketAddr>>> {
    if !settings.upstream_dns.is_empty() {
        return Ok(watch::channel(settings.upstream_dns.clone()).1);
    }
    let file = settings.resolv_conf.clone();
    let own = families::dns_address(settings.stacks[0].service_cidr)?;
    let files = file.iter().cloned().chain([PathBuf::from(host::name_servers::RESOLV_CONF)]).collect();
    host::name_servers::follow(files, move || name_servers(file.as_deref(), own))
}

fn name_servers(file: Option<&Path>, own: IpAddr) -> Result<Vec<SocketAddr>> {
    if let Some(file) = file {
        let mut servers = host::name_servers::read(file)?;
        servers.retain(|server| server.ip() != own);
        if !servers.is_empty() {
            return Ok(servers);
        }
        tracing::warn!(file = %file.display(), "--resolv-conf has no upstream name server: using those of the machine");
    }
    host::name_servers::read(Path::new(host::name_servers::RESOLV_CONF))
}

#[cfg(test)]
mod tests {
    use super::super::Options;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_cluster_dns_follows_the_servers_of_resolv_conf_but_not_itself() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "nameserver 10.96.0.10\nnameserver 192.0.2.53\n").unwrap();
        let start = |more: &str| {
            let keys = "name: a\nnodeIp: 192.0.2.7\njoin: https://192.0.2.1:6443";
            let text = format!("{keys}\nresolv-conf: {}\n{more}", file.path().display());
            follow(&crate::support::config::parse::<Options>(&text).unwrap().resolve().unwrap()).unwrap()
        };
        let server = |last| [SocketAddr::from(([192, 0, 2, last], 53))];
        assert_eq!(*start("upstreamDns: 192.0.2.54").borrow(), server(54));
        let mut servers = start("");
        assert_eq!(*servers.borrow(), server(53));
        std::fs::write(file.path(), "nameserver 192.0.2.55\n").unwrap();
        tokio::time::timeout(std::time::Duration::from_secs(60), servers.changed()).await.unwrap().unwrap();
        assert_eq!(*servers.borrow(), server(55));
    }
}
