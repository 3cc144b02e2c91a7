//! The registry settings of each pull. They follow their files without a restart.
//!
//! A node of a local cluster also has the settings of the cluster's user. In the order of precedence, the sources are the
//! cluster's own file, the user's `registries.yaml`, the machine's, and Docker's settings and logins.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use runtime::RegistryConfig;
use runtime::image::RegistrySource;

use super::images::ImageOptions;
use super::registries;
use crate::host::user_settings::{UserSettings, docker};

/// Returns the source for a runtime that was opened with `first`. While a file is invalid, the last valid settings stay.
pub fn follow(options: ImageOptions, first: RegistryConfig) -> RegistrySource {
    let last = Mutex::new(first.clone());
    Box::new(move |registry| {
        let current = read(&options, &first, registry);
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        match current {
            Ok(current) => *last = current,
            Err(error) => tracing::warn!("keeping the last registry configuration: {error:#}"),
        }
        last.clone()
    })
}

fn read(options: &ImageOptions, first: &RegistryConfig, registry: &str) -> Result<RegistryConfig> {
    let mut config = options.registries(first.clone())?;
    if let Some(path) = &options.user_settings {
        add_user_settings(&mut config, path, registry)?;
    }
    Ok(config)
}

/// Adds the mirrors, certificates and the login that the user of a local cluster has for a registry.
fn add_user_settings(config: &mut RegistryConfig, path: &Path, registry: &str) -> Result<()> {
    let settings = UserSettings::read(path)?;
    add_user_files(config, &settings, registry)?;
    let proxy = config.proxy.clone();
    let configured = [registry, "registry-1.docker.io"].map(|host| config.hosts.contains_key(host));
    let host = if registry == docker::HUB && configured[1] { "registry-1.docker.io" } else { registry };
    if config.hosts.get(host).is_none_or(|host| host.auth.is_none())
        && let Some(login) = settings.login(registry, proxy.as_ref().map(|url| url.expose().as_str()))
    {
        // Settings that name the host without its port would otherwise be hidden by the new entry.
        let inherited = host.split(':').next().and_then(|name| config.hosts.get(name)).cloned();
        config
            .hosts
            .entry(host.to_owned())
            .or_insert(inherited.unwrap_or_default())
            .auth
            .get_or_insert(login);
    }
    Ok(())
}

/// Adds the mirrors and certificates that the user of a local cluster has for a registry.
pub fn add_user_files(config: &mut RegistryConfig, settings: &UserSettings, registry: &str) -> Result<()> {
    let path = settings.config_path("trireme/registries.yaml");
    let of_user = path.and_then(|path| Some((settings.read_file(&path)?, path.display().to_string())));
    let of_cluster =
        settings.registries.iter().map(|text| (text.expose().clone(), "of the cluster".to_owned()));
    for (text, name) in of_user.into_iter().chain(of_cluster) {
        let found =
            registries::parse(&text).with_context(|| format!("invalid registry configuration {name}"))?;
        config.mirrors.extend(found.mirrors);
        config.hosts.extend(found.hosts);
    }
    docker::complete(config, settings, registry);
    if let Some(file) =
        settings.ca_file().filter(|file| std::env::var_os("SSL_CERT_FILE") != Some(file.into()))
    {
        config.hosts.entry("*".to_owned()).or_default().ca_file.get_or_insert(file);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_applies_to_the_next_pull_and_an_invalid_one_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let [file, settings] =
            [".config/trireme/registries.yaml", "settings"].map(|name| dir.path().join(name));
        let login = (".docker/config.json", r#"{"auths": {"r.example": {"auth": "dTpw"}}}"#);
        let user = UserSettings::with_files(dir.path(), &[login, (".config/trireme/registries.yaml", "")]);
        std::fs::write(&settings, serde_json::to_vec(&user).unwrap()).unwrap();
        let mut options = ImageOptions::default();
        options.user_settings = Some(settings);
        let source = follow(options, RegistryConfig::default());
        for (text, expected) in [
            ("mirrors: {r.example: {endpoint: a}}", "a"),
            ("mirrors: {r.example: {endpoint: b}}", "b"),
            ("mirrors: [", "b"),
        ] {
            std::fs::write(&file, text).unwrap();
            let config = source("r.example");
            assert_eq!(config.mirrors["r.example"][0].url, expected);
            assert_eq!(config.hosts["r.example"].auth.as_ref().unwrap().username, "u");
        }
    }
}
