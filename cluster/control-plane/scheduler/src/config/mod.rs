//! Configuration of the scheduler, in the format of kube-scheduler.
//!
//! `file` has the format; `extension_points` and `arguments` turn it into a `profile`; `reload` follows a file.

mod arguments;
mod extension_points;
mod file;
mod profile;
pub(crate) mod reload;
#[cfg(test)]
mod tests;

pub(crate) use profile::{Profile, ScoringStrategy};

use crate::{extenders::Extender, state::nodes::hash};
use arguments::in_range;
use file::{File, ProfileSettings};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";

/// A valid KubeSchedulerConfiguration. The default has one profile, `default-scheduler`.
#[derive(Clone)]
pub struct Config {
    pub(crate) profiles: Vec<Arc<Profile>>,
    pub(crate) extenders: Vec<Extender>,
    /// Backoff after the first failed attempt, and the limit up to which it doubles.
    pub(crate) backoff: (Duration, Duration),
    /// Settings that have no effect, or a surprising one.
    pub warnings: Vec<String>,
    /// File that this was read from, and its content.
    source: Option<(PathBuf, String)>,
}

/// Reason why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the file: {0}")]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Syntax(#[from] base::config_file::Unusable),
    #[error("{0}")]
    Invalid(String),
}

impl Default for Config {
    fn default() -> Self {
        Self {
            profiles: vec![Arc::default()],
            extenders: Vec::new(),
            backoff: (Duration::from_millis(100), Duration::from_secs(10)),
            warnings: Vec::new(),
            source: None,
        }
    }
}

impl Config {
    /// Reads a file. A running scheduler reads it again when it changes.
    pub fn read(path: &Path) -> Result<Config, ConfigError> {
        let text = std::fs::read(path).map(base::config_file::to_text)?;
        Ok(Config { source: Some((path.to_owned(), text.clone())), ..Config::parse(&text)? })
    }

    /// Parses YAML or JSON.
    pub fn parse(text: &str) -> Result<Config, ConfigError> {
        Config::from_file(base::config_file::read(text)?).map_err(ConfigError::Invalid)
    }

    /// Limits the backoff of pods to its first step.
    pub fn with_constant_backoff(self) -> Config {
        Config { backoff: (self.backoff.0, self.backoff.0), ..self }
    }

    pub fn has_extenders(&self) -> bool {
        !self.extenders.is_empty()
    }

    pub fn profile(&self, name: &str) -> Option<&Arc<Profile>> {
        self.profiles.iter().find(|profile| profile.name == name)
    }

    fn from_file(mut file: File) -> Result<Config, String> {
        if (file.api_version.as_str(), file.kind.as_str()) != (API_VERSION, KIND) {
            return Err(format!("apiVersion must be {API_VERSION}, and kind {KIND}"));
        }
        let mut config = Config { profiles: Vec::new(), ..Config::default() };
        let without_effect = |name| format!("{name}: no effect: the scheduler is a part of the server");
        config.warnings.extend(file.process_settings().map(without_effect));
        check_percentage(file.percentage_of_nodes_to_score, &mut config.warnings)?;
        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        let (initial, max) = &mut config.backoff;
        *initial = file.pod_initial_backoff_seconds.map_or(*initial, seconds);
        *max = file.pod_max_backoff_seconds.map_or(*max, seconds);
        if initial.is_zero() || max < initial {
            return Err("podInitialBackoffSeconds: must be between 1 and podMaxBackoffSeconds".to_owned());
        }
        for (i, settings) in file.extenders.into_iter().enumerate() {
            let path = format!("extenders[{i}]");
            let extender = below(&path, &mut config.warnings, |warnings| Extender::new(settings, warnings))?;
            config.extenders.push(extender);
        }
        if config.extenders.iter().filter(|extender| extender.binds()).count() > 1 {
            return Err("extenders: only one can have a bindVerb".to_owned());
        }
        if file.profiles.is_empty() {
            file.profiles.push(ProfileSettings::default());
        }
        for (i, settings) in file.profiles.into_iter().enumerate() {
            let path = format!("profiles[{i}]");
            let mut profile = below(&path, &mut config.warnings, |warnings| profile(settings, warnings))?;
            if profile.name.is_empty() || config.profile(&profile.name).is_some() {
                return Err(format!(
                    "{path}.schedulerName: {:?}: each profile needs its own name",
                    profile.name
                ));
            }
            profile.ignored_resources.extend(config.extenders.iter().flat_map(Extender::ignored_resources));
            profile.fingerprint = hash(&format!("{profile:?}"));
            config.profiles.push(Arc::new(profile));
        }
        if config.profile(&Profile::default().name).is_none() {
            config
                .warnings
                .push("profiles: none is named default-scheduler: most pods stay pending".to_owned());
        }
        Ok(config)
    }
}

fn profile(settings: ProfileSettings, warnings: &mut Vec<String>) -> Result<Profile, String> {
    let mut profile = Profile::default();
    profile.name = settings.scheduler_name.unwrap_or(profile.name);
    check_percentage(settings.percentage_of_nodes_to_score, warnings)?;
    below("plugins", warnings, |warnings| {
        extension_points::apply(&settings.plugins, &mut profile, warnings)
    })?;
    let mut configured = Vec::new();
    for (i, config) in settings.plugin_config.into_iter().enumerate() {
        let path = format!("pluginConfig[{i}]");
        let plugin = extension_points::find(&config.name).map_err(|error| format!("{path}.name: {error}"))?;
        if configured.contains(&plugin) {
            return Err(format!("{path}.name: {plugin:?} is configured twice"));
        }
        configured.push(plugin);
        below(&format!("{path}.args"), warnings, |warnings| {
            arguments::apply(plugin, config.args, &mut profile, warnings)
        })?;
    }
    Ok(profile)
}

fn check_percentage(percentage: Option<i64>, warnings: &mut Vec<String>) -> Result<(), String> {
    const NAME: &str = "percentageOfNodesToScore";
    if (1..100).contains(&in_range(NAME, percentage.unwrap_or(0), 0..=100)?) {
        warnings.push(format!("{NAME}: no effect: all nodes are scored"));
    }
    Ok(())
}

/// Calls `read`, and puts `path` before its error and its warnings.
fn below<T>(
    path: &str,
    warnings: &mut Vec<String>,
    read: impl FnOnce(&mut Vec<String>) -> Result<T, String>,
) -> Result<T, String> {
    let mut own = Vec::new();
    let result = read(&mut own).map_err(|error| format!("{path}.{error}"));
    warnings.extend(own.iter().map(|warning| format!("{path}.{warning}")));
    result
}
