//! The settings with which a Docker engine on this machine pulls images. Those of the user's own engine come first.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use runtime::{HostConfig, Mirror, RegistryConfig};
use serde_json::Value;

use super::{UserSettings, Variables, names_proxy};

/// Docker Hub in the names of images, and the host that serves it.
pub const HUB: &str = "docker.io";
pub const HUB_HOST: &str = "registry-1.docker.io";

/// Returns a path in the user's directory of configurations, and the machine's counterpart in `/etc`.
fn places(settings: &UserSettings, own: &str, of_machine: &str) -> Vec<PathBuf> {
    settings.config_path(own).into_iter().chain([PathBuf::from("/etc").join(of_machine)]).collect()
}

fn daemon_file(settings: &UserSettings) -> Option<(Value, PathBuf)> {
    let files = places(settings, "docker/daemon.json", "docker/daemon.json");
    files.into_iter().find_map(|path| Some((settings.read_json(&path)?, path)))
}

/// Returns the engine's proxy variables, and the file that has them: `daemon.json`, or the drop-ins of its service.
pub(super) fn proxy_variables(settings: &UserSettings) -> Option<(Variables, PathBuf)> {
    let configured = daemon_file(settings).map(|(daemon, path)| {
        let entries = daemon["proxies"].as_object().into_iter().flatten();
        let variable =
            |(key, value): (&String, &Value)| Some((key.replace('-', "_"), value.as_str()?.into()));
        (entries.filter_map(variable).collect(), path)
    });
    let of_service = |dir: PathBuf| {
        let mut files =
            Vec::from_iter(std::fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path()));
        files.retain(|path| path.extension().is_some_and(|ending| ending == "conf"));
        files.sort();
        let text = Vec::from_iter(files.iter().filter_map(|path| settings.read_file(path))).join("\n");
        (unit_variables(&text), dir)
    };
    let dirs = places(settings, "systemd/user/docker.service.d", "systemd/system/docker.service.d");
    configured
        .into_iter()
        .chain(dirs.into_iter().map(of_service))
        .find(|(variables, _)| names_proxy(variables))
}

fn unit_variables(text: &str) -> Variables {
    let lines = text.lines().filter_map(|line| line.trim().strip_prefix("Environment="));
    let words = lines.flat_map(str::split_whitespace).map(|word| word.replace(['"', '\''], ""));
    let variable = |word: String| {
        word.split_once('=').map(|(name, value)| (name.into(), value.replace("%%", "%").into()))
    };
    words.filter_map(variable).collect()
}

/// Returns the URLs of the engine's mirrors of Docker Hub.
fn hub_mirrors(settings: &UserSettings) -> Vec<String> {
    daemon_list(settings, "registry-mirrors")
}

pub(super) fn daemon_list(settings: &UserSettings, key: &str) -> Vec<String> {
    let (daemon, _) = daemon_file(settings).unwrap_or_default();
    daemon[key].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Adds the engine's mirrors and certificates for a pull from `registry`, where `config` has none.
pub fn complete(config: &mut RegistryConfig, settings: &UserSettings, registry: &str) {
    let mut urls = if registry == HUB { hub_mirrors(settings) } else { Vec::new() };
    let insecure = daemon_list(settings, "insecure-registries");
    let is_insecure = |host: &str| insecure.iter().any(|entry| names_registry(entry, host));
    let hosts = urls.iter().filter_map(|url| url.rsplit("://").next()?.split('/').next());
    for host in hosts.chain([registry]) {
        let found = HostConfig { skip_verify: is_insecure(host), ..certificates(settings, host) };
        if found != HostConfig::default() {
            config.hosts.entry(host.to_owned()).or_insert(found);
        }
    }
    if is_insecure(registry) {
        urls.extend(["https", "http"].map(|scheme| format!("{scheme}://{registry}")));
    }
    if !urls.is_empty() && !config.mirrors.contains_key("*") {
        let mirrors = urls.into_iter().map(|url| Mirror { url, rewrites: Vec::new() });
        config.mirrors.entry(registry.to_owned()).or_insert_with(|| mirrors.collect());
    }
}

/// Returns whether an entry of `insecure-registries`, a host or a network, applies to a registry.
fn names_registry(entry: &str, registry: &str) -> bool {
    let address = registry.split(':').next().and_then(|host| host.parse::<IpAddr>().ok());
    match entry.parse::<IpNet>() {
        Ok(network) => address.is_some_and(|address| network.contains(&address)),
        Err(_) => entry.rsplit("://").next().map(|host| host.trim_end_matches('/')) == Some(registry),
    }
}

/// Returns the CAs and the client certificate in the host's directory below `certs.d`.
fn certificates(settings: &UserSettings, host: &str) -> HostConfig {
    let dirs = places(settings, "docker/certs.d", "docker/certs.d").into_iter().map(|dir| dir.join(host));
    let mut files: Vec<PathBuf> =
        dirs.flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path()).collect();
    files.retain(|path| settings.read_file(path).is_some());
    let find = |ending: &str| {
        files
            .iter()
            .filter(|path| path.extension().is_some_and(|extension| extension == ending))
            .min()
            .cloned()
    };
    let ca_file = find("crt").and_then(|file| Some(file.parent()?.to_owned()));
    HostConfig { ca_file, identity: find("cert").zip(find("key")), ..HostConfig::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_certificates_and_insecure_registries_apply_to_their_hosts() {
        let home = tempfile::tempdir().unwrap();
        let daemon =
            r#"{"registry-mirrors": ["https://m.lan/"], "insecure-registries": ["10.0.0.0/8", "r.lan:5"]}"#;
        let files = [(".config/docker/daemon.json", daemon), (".config/docker/certs.d/m.lan/ca.crt", "")];
        let settings = UserSettings::with_files(home.path(), &files);
        for (registry, urls, hosts) in [
            (HUB, "https://m.lan/", "m.lan"),
            ("r.lan:5", "https://r.lan:5 http://r.lan:5", "r.lan:5"),
            ("10.1.1.1", "https://10.1.1.1 http://10.1.1.1", "10.1.1.1"),
            ("r.lan", "", ""),
        ] {
            let mut config = RegistryConfig::default();
            complete(&mut config, &settings, registry);
            let mirrors = config.mirrors.values().flatten().map(|mirror| mirror.url.as_str());
            assert_eq!(Vec::from_iter(mirrors).join(" "), urls);
            assert_eq!(config.hosts.keys().cloned().collect::<String>(), hosts);
            assert!(config.hosts.values().all(|host| host.skip_verify == (registry != HUB)));
        }
    }
}
