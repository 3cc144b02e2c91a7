//! The name servers of the machine: the `nameserver` lines of resolv.conf(5), in all forms that the C library accepts.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use base::config_file;
use tokio::sync::watch;

const PORT: u16 = 53;

/// The machine's resolv.conf. It can name a resolver that only processes of the machine itself can reach.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Interval at which a resolv.conf is checked for changes.
const RESOLV_CONF_INTERVAL: Duration = Duration::from_secs(1);

/// Returns `/etc/resolv.conf`, or that of systemd-resolved if the former has only loopback addresses, which pods
/// cannot reach.
pub fn resolv_conf() -> PathBuf {
    resolv_conf_of([RESOLV_CONF, "/run/systemd/resolve/resolv.conf"].map(PathBuf::from))
}

fn resolv_conf_of([usual, of_resolved]: [PathBuf; 2]) -> PathBuf {
    let servers = read(&usual).unwrap_or_default();
    let is_local = !servers.is_empty() && servers.iter().all(|server| server.ip().is_loopback());
    if is_local && of_resolved.exists() { of_resolved } else { usual }
}

/// Returns the name servers in a resolv.conf(5), with port 53. A missing file has none.
pub fn read(path: &Path) -> Result<Vec<SocketAddr>> {
    let text = match base::system_file::read(path) {
        Ok(text) => config_file::normalize(&text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
    };
    Ok(parse_all(&text))
}

/// Returns the current result of `read`, which is called again when one of the `files` changes. A file that is being written
/// has no servers, so the last ones stay until there are others. Must be called in a runtime.
pub fn follow(
    files: Vec<PathBuf>,
    read: impl Fn() -> Result<Vec<SocketAddr>> + Send + Sync + 'static,
) -> Result<watch::Receiver<Vec<SocketAddr>>> {
    // Unlike inotify, this also notices a changed link, a new mount and a missing directory.
    let contents = move || files.iter().map(|file| std::fs::read(file).ok()).collect::<Vec<_>>();
    let mut seen = contents();
    let (sender, receiver) = watch::channel(read()?);
    let sources = Arc::new((contents, read));
    tokio::spawn(async move {
        while tokio::time::timeout(RESOLV_CONF_INTERVAL, sender.closed()).await.is_err() {
            let sources = sources.clone();
            let check = tokio::task::spawn_blocking(move || {
                let current = sources.0();
                ((current != seen).then(&sources.1), current)
            });
            let Ok((result, current)) = check.await else { return };
            seen = current;
            match result {
                Some(Ok(servers)) if !servers.is_empty() && servers != *sender.borrow() => {
                    tracing::info!(?servers, "upstream name servers changed");
                    sender.send_replace(servers);
                }
                Some(Err(error)) => tracing::warn!("keeping the last upstream name servers: {error:#}"),
                _ => {}
            }
        }
    });
    Ok(receiver)
}

/// Returns the name servers, and warns of unusable lines. Text after an address is ignored.
fn parse_all(text: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let rest = line.trim().strip_prefix("nameserver")?.trim_start();
        let found = rest.split([' ', '\t', '#', ';']).next().and_then(address);
        if found.is_none() {
            tracing::warn!(line, "line of resolv.conf ignored: invalid address or unknown interface");
        }
        found
    };
    text.lines().filter_map(server).collect()
}

fn address(word: &str) -> Option<SocketAddr> {
    if let Some(ip) = ipv4(word) {
        return Some((ip, PORT).into());
    }
    let (ip, zone) = word.split_once('%').unwrap_or((word, "0"));
    let by_name = || rustix::net::netdevice::name_to_index(UnixDatagram::unbound().ok()?, zone).ok();
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, zone.parse().ok().or_else(by_name)?).into())
}

/// Parses as inet_aton(3) does: numbers may be octal or hexadecimal, and the last one fills the remaining bytes.
fn ipv4(word: &str) -> Option<Ipv4Addr> {
    let number = |part: &str| match part.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => u32::from_str_radix(part, if part.starts_with('0') { 8 } else { 10 }).ok(),
    };
    let mut parts = word.split('.');
    let mut bytes = number(parts.next_back()?)?.to_be_bytes();
    for (index, part) in parts.enumerate() {
        let byte = bytes[..3].get_mut(index).filter(|byte| **byte == 0)?;
        *byte = u8::try_from(number(part)?).ok()?;
    }
    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_by_the_c_library() {
        for (rest, expected) in [
            ("10.0.0.2 # office", "10.0.0.2:53"),
            ("10.0.0.2\t10.0.0.3", "10.0.0.2:53"),
            ("192.168.001.010;old", "192.168.1.8:53"),
            ("127.1", "127.0.0.1:53"),
            ("2001:db8::1", "[2001:db8::1]:53"),
            ("fe80::1%lo", "[fe80::1%1]:53"),
            ("fe80::1%7", "[fe80::1%7]:53"),
            ("10.0.0.256", ""),
            ("1.2.3.4.0", ""),
        ] {
            let found: String =
                parse_all(&format!("nameserver\t{rest}")).iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{rest}");
        }
    }

    #[test]
    fn name_servers_are_read_and_other_lines_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        assert!(read(&path).unwrap().is_empty());
        std::fs::write(&path, b"# B\xfcro\nsearch a\nnameserver 10.0.0.2\r\nnameserver none\n").unwrap();
        assert_eq!(read(&path).unwrap(), [SocketAddr::from(([10, 0, 0, 2], 53))]);
    }

    #[test]
    fn a_resolver_on_this_machine_is_replaced_by_its_name_servers() {
        let dir = tempfile::tempdir().unwrap();
        let [usual, of_resolved] = ["usual", "resolved"].map(|name| dir.path().join(name));
        let chosen = || resolv_conf_of([usual.clone(), of_resolved.clone()]);
        std::fs::write(&usual, "nameserver 127.0.0.53\n").unwrap();
        assert_eq!(chosen(), usual, "systemd-resolved does not run");
        std::fs::write(&of_resolved, "nameserver 10.0.0.2\n").unwrap();
        assert_eq!(chosen(), of_resolved);
        for other in ["nameserver 127.0.0.53\nnameserver 10.0.0.2\n", "search example.org\n", ""] {
            std::fs::write(&usual, other).unwrap();
            assert_eq!(chosen(), usual, "{other:?}");
        }
    }
}
