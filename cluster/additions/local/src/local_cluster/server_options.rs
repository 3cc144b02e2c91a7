//! Options of `trireme local up` for all servers, which later runs keep.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

#[derive(clap::Args, Clone, Debug, Default, Serialize, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct ServerOptions {
    /// Additional host name or IP address for the certificate of the API (repeatable).
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub tls_san: Vec<String>,
    /// Directory of manifests to apply, and to keep applied.
    #[arg(long, value_name = "DIR")]
    pub manifests_dir: Option<PathBuf>,
}

impl ServerOptions {
    /// Replaces the recorded options with those that are given.
    pub fn update(&mut self, given: &ServerOptions) -> Result<()> {
        for name in &given.tls_san {
            ensure!(
                name.parse::<IpAddr>().is_ok()
                    || api::formats::names::subdomain(&name.to_ascii_lowercase()).is_empty(),
                "invalid --tls-san {name:?}: must be a host name or an IP address, without a scheme or a port"
            );
        }
        if !given.tls_san.is_empty() {
            self.tls_san.clone_from(&given.tls_san);
        }
        if let Some(dir) = &given.manifests_dir {
            ensure!(dir.is_dir(), "invalid --manifests-dir {}: it is not a directory", dir.display());
            self.manifests_dir = Some(std::path::absolute(dir).context("--manifests-dir")?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_options_are_kept() {
        let given = |name: &str, dir: &str| ServerOptions {
            tls_san: vec![name.into()],
            manifests_dir: Some(dir.into()),
        };
        let mut kept = ServerOptions::default();
        kept.update(&given("docker", ".")).unwrap();
        kept.update(&ServerOptions::default()).unwrap();
        assert!(kept.update(&given("docker:6443", ".")).is_err());
        assert!(kept.update(&given("docker", "/dev/null")).is_err());
        assert_eq!(kept.tls_san, ["docker"]);
        assert!(kept.manifests_dir.unwrap().is_absolute());
    }
}
