//! Options of `trireme agent` for BGP. In the configuration file they are below `bgp`.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use network::{BgpConfig, BgpPassword, BgpPeer, Stack};
use serde::Deserialize;

#[derive(clap::Args, Clone, Debug, Default, Deserialize)]
#[group(id = "bgp")]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct BgpOptions {
    /// Router to which this node announces the addresses of LoadBalancer Services with BGP (repeatable).
    #[arg(long = "bgp-peer", value_name = "ASN@IP[:PORT]")]
    bgp_peers: Vec<BgpPeer>,
    /// AS number of this node.
    #[arg(long, value_name = "ASN")]
    bgp_asn: Option<u32>,
    /// Time after which routers drop the routes of a silent node, from 3s [default: 9s].
    #[arg(long, value_name = "DURATION")]
    bgp_hold_time: Option<String>,
    /// File that contains the TCP MD5 password of all BGP sessions.
    #[arg(long, value_name = "FILE")]
    bgp_password_file: Option<PathBuf>,
}

impl BgpOptions {
    /// Validates the options. Returns `None` without peers.
    pub fn resolve(&self, stacks: &[Stack]) -> Result<Option<BgpConfig>> {
        let peers = &self.bgp_peers;
        let asn = match (self.bgp_asn, peers.is_empty()) {
            (None, true) => return Ok(None),
            (Some(_), true) => bail!("--bgp-asn has no effect without --bgp-peer"),
            (None | Some(0), false) => {
                bail!("--bgp-peer needs --bgp-asn: the AS number of this node, such as 64512")
            }
            (Some(asn), false) => asn,
        };
        for (position, BgpPeer { address, .. }) in peers.iter().enumerate() {
            let has_family = stacks.iter().any(|stack| stack.node_ip.is_ipv4() == address.is_ipv4());
            ensure!(has_family, "--bgp-peer {address}: the cluster does not have this address family");
            ensure!(
                peers[..position].iter().all(|other| other.address != *address),
                "--bgp-peer {address} is given twice"
            );
        }
        let hold_time = self.bgp_hold_time.as_deref().unwrap_or("9s");
        let seconds = terminal::duration::parse(hold_time).context("--bgp-hold-time")?.as_secs();
        let hold_seconds = u16::try_from(seconds).ok().filter(|seconds| *seconds >= 3);
        let password = self.bgp_password_file.as_ref().map(|path| {
            let context = || format!("--bgp-password-file {}", path.display());
            let text = std::fs::read(path).map(base::config_file::to_text).with_context(context)?;
            BgpPassword::new(text.trim_end_matches(['\n', '\r'])).with_context(|| {
                format!("{}: the password must have 1 to {} bytes", context(), BgpPassword::MAX_LEN)
            })
        });
        Ok(Some(BgpConfig {
            asn,
            peers: peers.clone(),
            hold_seconds: hold_seconds
                .with_context(|| format!("invalid --bgp-hold-time {hold_time}: must be 3s to 18h"))?,
            password: password.transpose()?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_and_invalid_options_are_refused() {
        let network = "10.0.0.0/8".parse().unwrap();
        let stack = Stack { node_ip: [192, 0, 2, 1].into(), service_cidr: network, cluster_cidr: network };
        let resolve = |text: &str| base::config_file::read::<BgpOptions>(text).unwrap().resolve(&[stack]);
        assert!(resolve("{}").unwrap().is_none());
        assert_eq!(resolve("{bgpAsn: 1, bgpPeers: [2@192.0.2.9]}").unwrap().unwrap().hold_seconds, 9);
        for (text, expected) in [
            ("{bgpAsn: 1}", "without --bgp-peer"),
            ("{bgpPeers: [2@192.0.2.9]}", "needs --bgp-asn"),
            ("{bgpAsn: 1, bgpPeers: ['2@fd00::9']}", "address family"),
            ("{bgpAsn: 1, bgpPeers: [2@192.0.2.9, '3@192.0.2.9:179']}", "twice"),
            ("{bgpAsn: 1, bgpPeers: [2@192.0.2.9], bgpHoldTime: 2s}", "must be 3s"),
            ("{bgpAsn: 1, bgpPeers: [2@192.0.2.9], bgpPasswordFile: /dev/null}", "1 to 80 bytes"),
        ] {
            let error = format!("{:#}", resolve(text).unwrap_err());
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
