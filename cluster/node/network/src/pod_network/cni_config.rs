//! Network configurations of CNI.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Supported versions of the specification, in ascending order.
const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Directories of CNI.
#[derive(Clone, Debug)]
pub struct CniConfig {
    pub conf_dir: PathBuf,
    pub bin_dirs: Vec<PathBuf>,
    /// Directory in which the network namespaces of pods are pinned.
    pub netns_dir: PathBuf,
}

/// Failure of a configuration or a plugin.
#[derive(Debug, thiserror::Error)]
pub enum CniError {
    #[error("no CNI configuration in {0}: install a CNI plugin, or remove --pod-network=cni")]
    NoConfiguration(PathBuf),
    #[error("CNI configuration {path}: {reason}")]
    Configuration { path: PathBuf, reason: String },
    #[error("CNI plugin {plugin} is not in {dirs}: install it, or set --cni-bin-dir")]
    NoPlugin { plugin: String, dirs: String },
    #[error("CNI plugin {plugin} failed ({command}): {reason}")]
    Plugin { plugin: String, command: &'static str, reason: String },
    #[error("the CNI plugins returned no address for the pod")]
    NoAddress,
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
}

/// A network and its chain of plugins.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Network {
    pub name: String,
    pub cni_version: String,
    cni_versions: Vec<String>,
    pub disable_check: bool,
    #[serde(rename = "disableGC")]
    pub disable_gc: bool,
    pub plugins: Vec<Value>,
}

impl Network {
    /// Reads the first configuration in the directory.
    pub fn load(dir: &Path) -> Result<Network, CniError> {
        let path = first_file(dir).ok_or_else(|| CniError::NoConfiguration(dir.to_owned()))?;
        let parsed = std::fs::read(&path)
            .map(base::config_file::to_text)
            .map_err(|e| e.to_string())
            .and_then(|text| Network::parse(text.as_bytes()));
        parsed.map_err(|reason| CniError::Configuration { path, reason })
    }

    /// Returns whether it uses this version of the specification or a later one.
    pub fn has_version(&self, version: &str) -> bool {
        self.cni_version.as_str() >= version
    }

    /// Parses a list of plugins, or the configuration of a single one.
    fn parse(bytes: &[u8]) -> Result<Network, String> {
        let mut value: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if value.get("plugins").is_none() {
            value = json!({"name": value["name"], "cniVersion": value["cniVersion"].as_str().unwrap_or_default(),
                "plugins": [value]});
        }
        let mut network: Network = serde_json::from_value(value).map_err(|error| error.to_string())?;
        let is_offered = |version: &&&str| {
            network.cni_versions.iter().chain([&network.cni_version]).any(|v| v == **version)
        };
        let Some(version) = VERSIONS.iter().rfind(is_offered) else {
            return Err(format!(
                "cniVersion {:?} is not one of {}",
                network.cni_version,
                VERSIONS.join(", ")
            ));
        };
        network.cni_version = (*version).to_owned();
        let is_file_name =
            |plugin: &Value| plugin["type"].as_str().is_some_and(|t| !t.is_empty() && !t.contains('/'));
        if network.name.is_empty() || network.plugins.is_empty() || !network.plugins.iter().all(is_file_name)
        {
            return Err("it needs a name and plugins, each with a file name as its type".to_owned());
        }
        Ok(network)
    }
}

/// Returns the configuration file that comes first by its name.
pub fn first_file(dir: &Path) -> Option<PathBuf> {
    let paths = std::fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|e| e == "conflist" || e == "conf" || e == "json")).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configurations_are_read_with_their_highest_version() {
        let list = |version: &str, kind: &str| json!({"name": "n", "cniVersion": version, "plugins": [{"type": kind}]});
        let mut several = list("0.4.0", "ptp");
        several["cniVersions"] = json!(["1.1.0", "9.0.0"]);
        for (text, expected) in [
            (list("1.0.0", "ptp"), Ok("1.0.0")),
            (several, Ok("1.1.0")),
            (json!({"name": "n", "cniVersion": "0.3.1", "type": "ptp"}), Ok("0.3.1")),
            (list("0.2.0", "ptp"), Err("cniVersion")),
            (list("1.0.0", "../ptp"), Err("file name")),
            (json!({"name": "n", "cniVersion": "1.0.0", "plugins": []}), Err("plugins")),
            (json!([]), Err("expected a string")),
        ] {
            match (Network::parse(text.to_string().as_bytes()), expected) {
                (Ok(network), Ok(version)) => assert_eq!(network.cni_version, version),
                (Err(reason), Err(part)) => assert!(reason.contains(part), "{reason}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
