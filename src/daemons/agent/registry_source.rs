//! The registry settings of each pull. They follow their files without a restart.
//!
//! A node of a local cluster also has the settings of the cluster's user. In the order of precedence, the sources are the
//! cluster's own file, the user's `registries.yaml`, the machine's, and Docker's settings and logins.
//!
//! Invariant: a pod gets the user's login only for a registry that the user has named.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use runtime::RegistryConfig;
use runtime::image::{RegistrySource, Requester};

use super::images::ImageOptions;
use host::user_settings::{UserSettings, docker, registries};

/// Returns the source for a runtime that was opened with `first`. While a file is invalid, the last valid settings stay.
pub fn follow(options: ImageOptions, first: RegistryConfig) -> RegistrySource {
    let last = Mutex::new(first.clone());
    Box::new(move |registry, requester| {
        let settings = options.user_settings.as_deref().map(UserSettings::read).transpose();
        let settings = settings.inspect_err(|error| tracing::warn!("{error:#}")).ok().flatten();
        let read = options.registries(first.clone()).and_then(|mut config| {
            settings
                .iter()
                .try_for_each(|settings| registries::add_user_files(&mut config, settings))
                .map(|()| config)
        });
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        match read {
            Ok(current) => *last = current,
            Err(error) => tracing::warn!("keeping the last registry configuration: {error:#}"),
        }
        let mut config = last.clone();
        drop(last);
        if let Some(settings) = &settings {
            docker::complete(&mut config, settings, registry);
            if requester == Requester::User || settings.logins.iter().any(|named| named == registry) {
                add_login(&mut config, settings, registry);
            }
            add_ca_file(&mut config, settings);
        }
        config
    })
}

/// Adds the user's login, unless the registry's entry has one. A new entry takes over the settings that it would hide.
fn add_login(config: &mut RegistryConfig, settings: &UserSettings, registry: &str) {
    let host = if registry == docker::HUB { docker::HUB_HOST } else { registry };
    let names = [host, registry, host.split(':').next().unwrap_or(host), "*"];
    let mut entry = names.iter().find_map(|name| config.hosts.get(*name)).cloned().unwrap_or_default();
    if entry.auth.is_none() {
        entry.auth = settings.login(registry, config.proxy.as_ref().map(|url| url.expose().as_str()));
        if entry.auth.is_some() {
            config.hosts.insert(host.to_owned(), entry);
        }
    }
}

/// Adds the user's `SSL_CERT_FILE` if this process was started with another one.
fn add_ca_file(config: &mut RegistryConfig, settings: &UserSettings) {
    let is_new = |file: &PathBuf| std::env::var_os("SSL_CERT_FILE") != Some(file.into());
    let Some(file) = settings.ca_file().filter(is_new) else { return };
    config.hosts.entry("*".to_owned()).or_default();
    for host in config.hosts.values_mut() {
        host.ca_file.get_or_insert_with(|| file.clone());
    }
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
        for (path, text) in [login, (".config/trireme/registries.yaml", "")] {
            base::atomic_file::create_parents(&dir.path().join(path)).unwrap();
            std::fs::write(dir.path().join(path), text).unwrap();
        }
        let mut user = serde_json::json!({ "home": dir.path(), "variables": {} });
        std::fs::write(&settings, serde_json::to_vec(&user).unwrap()).unwrap();
        let mut options = ImageOptions::default();
        options.user_settings = Some(settings.clone());
        let source = follow(options, RegistryConfig::default());
        for (text, expected) in [
            ("mirrors: {r.example: {endpoint: a}}", "a"),
            ("mirrors: {r.example: {endpoint: b}}", "b"),
            ("mirrors: [", "b"),
        ] {
            std::fs::write(&file, text).unwrap();
            let config = source("r.example", Requester::User);
            assert_eq!(config.mirrors["r.example"][0].url, expected);
            assert_eq!(config.hosts["r.example"].auth.as_ref().unwrap().username, "u");
        }
        for (named, has_login) in [("other.example", false), ("r.example", true)] {
            user["logins"] = serde_json::json!([named]);
            std::fs::write(&settings, user.to_string()).unwrap();
            assert_eq!(source("r.example", Requester::Pod).hosts.contains_key("r.example"), has_login);
        }
    }
}
