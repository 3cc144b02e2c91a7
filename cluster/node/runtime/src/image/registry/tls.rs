//! HTTP clients for registries, with the configured certificates.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::ClientConfig;

use super::{hosts, redirects};
use crate::spec::{HostConfig, RegistryConfig};

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for a response, and for more of it, as in containerd. A mirror may fetch a whole layer before it responds.
pub const READ_TIMEOUT: Duration = Duration::from_secs(300);
/// The proxy of a local cluster chooses the way of a tunnel when it opens it. The next pull may need another way.
const TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks the mirrors, and reads the certificates, as a pull would.
pub fn check_registries(cfg: &RegistryConfig) -> Result<(), String> {
    hosts::check(cfg)?;
    cfg.hosts
        .iter()
        .try_for_each(|(name, host)| tls(host).map(drop).map_err(|why| format!("configs: {name:?}: {why}")))
}

/// Returns the configured proxy, or those of the environment.
pub fn proxies(cfg: &RegistryConfig) -> Result<https::Proxies, https::HttpsError> {
    https::Proxies::from_environment(cfg.proxy.as_ref().map(|url| url.expose().as_str()))
}

/// Creates a client that follows no redirects; the error contains the path of an unusable file. The name `restricted` must
/// not have an address of this machine.
pub fn client(
    cfg: &RegistryConfig,
    host: &HostConfig,
    restricted: Option<&str>,
) -> Result<reqwest::Client, String> {
    let proxies = proxies(cfg).map_err(|e| e.to_string())?;
    // A proxy resolves names by itself.
    let url = restricted.and_then(|name| reqwest::Url::parse(&format!("http://{name}")).ok());
    if let Some(name) = url.as_ref().filter(|url| proxies.for_url(url).is_some()).and_then(|url| url.domain())
    {
        return Err(format!(
            "{name} is not encrypted, and is behind a proxy: to use it, set --insecure-registry {name}"
        ));
    }
    let mut builder = reqwest::Client::builder()
        .proxy(proxies.into_reqwest())
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none())
        .referer(false)
        .user_agent(concat!("trireme/", env!("CARGO_PKG_VERSION")))
        .tls_backend_preconfigured(tls(host)?);
    if cfg.proxy.is_some() {
        builder = builder.pool_idle_timeout(TUNNEL_IDLE_TIMEOUT);
    }
    if let Some(name) = restricted {
        builder = builder.dns_resolver(redirects::RestrictedResolver(name.to_owned()));
    }
    builder.build().map_err(|e| format!("HTTP client: {e}"))
}

/// Returns the TLS settings for a host, with the contents of its files.
fn tls(host: &HostConfig) -> Result<ClientConfig, String> {
    let mut roots = https::Roots::machine();
    for path in host.ca_file.iter().flat_map(|path| ca_files(path)) {
        let more = https::parse_certificates(&read(&path)?);
        roots = roots.with(more.map_err(|error| format!("{}: {error}", path.display()))?);
    }
    let builder = match host.skip_verify {
        true => https::config_without_verification(),
        false => https::config_with_roots(roots),
    };
    let Some((chain, key)) = &host.identity else {
        return Ok(builder.with_no_client_auth());
    };
    https::with_identity(builder, Some((&read(chain)?, &read(key)?)))
        .map_err(|error| format!("{} and {}: {error}", chain.display(), key.display()))
}

/// A directory stands for its files that end with `.crt`, as in Docker's `certs.d`.
pub fn ca_files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else { return vec![path.to_owned()] };
    let files = entries.flatten().map(|entry| entry.path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "crt")).collect()
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(base::config_file::to_text(bytes).into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_created_without_certificates_and_errors_name_the_invalid_file() {
        let cfg = RegistryConfig::default();
        client(&cfg, &HostConfig::default(), None).expect("the machine's or the bundled CA certificates");
        client(&cfg, &HostConfig { skip_verify: true, ..HostConfig::default() }, None)
            .expect("without verification");
        let dir = tempfile::tempdir().expect("tempdir");
        let empty = dir.path().join("ca.pem");
        std::fs::write(&empty, "nothing").expect("write");
        for host in [
            HostConfig { ca_file: Some(empty.clone()), ..HostConfig::default() },
            HostConfig { identity: Some((empty.clone(), empty.clone())), ..HostConfig::default() },
        ] {
            let error = client(&cfg, &host, None).expect_err("invalid");
            assert!(error.contains("ca.pem"), "{error}");
        }
    }
}
