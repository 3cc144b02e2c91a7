//! Runs the plugins of a network: parameters in the environment, the configuration on standard input.

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use ipnet::IpNet;
use serde_json::{Map, Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::attachments::Attachment;
use crate::pod_network::cni_config::{CniError, Network};

/// Name of the interface in a pod.
const INTERFACE: &str = "eth0";
/// Time limit of a plugin that changes the network, and of one that only inspects it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a plugin's output in an error, in characters. Multus writes 500 before the cause.
const MAX_REASON: usize = 2000;

/// Directories of the plugins.
pub struct Plugins(pub Vec<PathBuf>);

impl Plugins {
    /// Connects a pod. Returns the result of the last plugin.
    pub async fn add(&self, pod: &Attachment) -> Result<Value, CniError> {
        let mut result = None;
        for plugin in &pod.network.plugins {
            let output = self.run_for_pod("ADD", plugin, pod, result.as_ref()).await?;
            let parsed = serde_json::from_slice(&output);
            result =
                Some(parsed.map_err(|error| failure(plugin, "ADD", format!("invalid result: {error}")))?);
        }
        Ok(result.unwrap_or_default())
    }

    /// Disconnects a pod, in the reverse order of the plugins.
    pub async fn delete(&self, pod: &Attachment) -> Result<(), CniError> {
        let result = pod.result.as_ref().filter(|_| pod.network.has_version("0.4.0"));
        let mut outcome = Ok(());
        for plugin in pod.network.plugins.iter().rev() {
            outcome = outcome.and(self.run_for_pod("DEL", plugin, pod, result).await.map(drop));
        }
        outcome
    }

    /// Checks the connection of a pod.
    pub async fn check(&self, pod: &Attachment) -> Result<(), CniError> {
        if pod.network.has_version("0.4.0") && !pod.network.disable_check {
            for plugin in &pod.network.plugins {
                self.run_for_pod("CHECK", plugin, pod, pod.result.as_ref()).await?;
            }
        }
        Ok(())
    }

    /// Checks that the plugins exist and can connect pods.
    pub async fn status(&self, network: &Network) -> Result<(), CniError> {
        for plugin in &network.plugins {
            let path = self.find(plugin)?;
            if !path.metadata().is_ok_and(|file| file.len() > 0 && file.mode() & 0o111 != 0) {
                let reason = format!("{} is empty or not executable: install it again", path.display());
                return Err(failure(plugin, "STATUS", reason));
            }
            if network.has_version("1.1.0") {
                self.run("STATUS", request(network, plugin), &[]).await?;
            }
        }
        Ok(())
    }

    /// Lets the plugins release the resources of all pods except these.
    pub async fn collect_garbage(&self, network: &Network, pods: &[Attachment]) -> Result<(), CniError> {
        let valid: Value =
            pods.iter().map(|pod| json!({"containerID": pod.container_id(), "ifname": INTERFACE})).collect();
        let mut outcome = Ok(());
        for plugin in network.plugins.iter().filter(|_| network.has_version("1.1.0") && !network.disable_gc) {
            let mut request = request(network, plugin);
            request["cni.dev/valid-attachments"] = valid.clone();
            outcome = outcome.and(self.run("GC", request, &[]).await.map(drop));
        }
        outcome
    }

    async fn run_for_pod(
        &self,
        command: &'static str,
        plugin: &Value,
        pod: &Attachment,
        previous: Option<&Value>,
    ) -> Result<Vec<u8>, CniError> {
        let mut request = request(&pod.network, plugin);
        let declared = pod.capabilities.iter().filter(|(name, _)| plugin["capabilities"][*name] == true);
        let arguments: Map<String, Value> =
            declared.map(|(name, value)| (name.clone(), value.clone())).collect();
        if !arguments.is_empty() {
            request["runtimeConfig"] = arguments.into();
        }
        if let Some(previous) = previous {
            request["prevResult"] = previous.clone();
        }
        let Attachment { uid, namespace, name, .. } = pod;
        let id = pod.container_id();
        let arguments = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_INFRA_CONTAINER_ID={id};K8S_POD_UID={uid}"
        );
        // The namespace is gone after a reboot.
        let netns = if pod.is_pinned() { pod.netns.to_string_lossy() } else { "".into() };
        let environment = [
            ("CNI_CONTAINERID", id),
            ("CNI_NETNS", &netns),
            ("CNI_IFNAME", INTERFACE),
            ("CNI_ARGS", &arguments),
        ];
        self.run(command, request, &environment).await
    }

    /// Runs one plugin. Returns its standard output.
    async fn run(
        &self,
        command: &'static str,
        request: Value,
        environment: &[(&str, &str)],
    ) -> Result<Vec<u8>, CniError> {
        let mut process = Command::new(self.find(&request)?);
        process.env_remove("TRIREME_TOKEN").env("CNI_COMMAND", command).env("CNI_PATH", self.search_path());
        process.envs(environment.iter().copied()).kill_on_drop(true);
        process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let finished = async {
            let mut child = process.spawn()?;
            let input = child.stdin.take();
            let write = async {
                if let Some(mut input) = input {
                    // A plugin that exits without reading its input reports the reason itself.
                    let _ = input.write_all(request.to_string().as_bytes()).await;
                }
            };
            tokio::join!(write, child.wait_with_output()).1
        };
        let limit = if matches!(command, "CHECK" | "STATUS") { INSPECTION_TIMEOUT } else { CHANGE_TIMEOUT };
        let reason = match tokio::time::timeout(limit, finished).await {
            Ok(Ok(output)) if output.status.success() => return Ok(output.stdout),
            Ok(Ok(output)) => reason(&output),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {} s", limit.as_secs()),
        };
        Err(failure(&request, command, reason))
    }

    fn find(&self, plugin: &Value) -> Result<PathBuf, CniError> {
        let found = self.0.iter().map(|dir| dir.join(kind(plugin))).find(|path| path.is_file());
        found.ok_or_else(|| CniError::NoPlugin { plugin: kind(plugin).to_owned(), dirs: self.search_path() })
    }

    fn search_path(&self) -> String {
        self.0.iter().map(|dir| dir.to_string_lossy()).collect::<Vec<_>>().join(":")
    }
}

/// Returns the addresses of the pod's own interface in a result: at most one of each family, that of `first` first.
pub fn addresses(result: &Value, first: IpAddr) -> Vec<IpAddr> {
    let is_own = |ip: &&Value| {
        let interface = ip["interface"].as_u64().map(|index| &result["interfaces"][index as usize]);
        interface.is_none_or(|interface| interface["name"] == INTERFACE)
    };
    let ips = result["ips"].as_array().into_iter().flatten().filter(is_own);
    let mut all: Vec<IpAddr> =
        ips.filter_map(|ip| Some(ip["address"].as_str()?.parse::<IpNet>().ok()?.addr())).collect();
    all.sort_by_key(|address| address.is_ipv4() != first.is_ipv4());
    all.dedup_by_key(|address| address.is_ipv4());
    all
}

fn request(network: &Network, plugin: &Value) -> Value {
    let mut request = plugin.clone();
    request["cniVersion"] = network.cni_version.as_str().into();
    request["name"] = network.name.as_str().into();
    request
}

fn kind(plugin: &Value) -> &str {
    plugin["type"].as_str().unwrap_or_default()
}

fn failure(plugin: &Value, command: &'static str, reason: String) -> CniError {
    CniError::Plugin {
        plugin: kind(plugin).to_owned(),
        command,
        reason: reason.chars().take(MAX_REASON).collect(),
    }
}

fn reason(output: &Output) -> String {
    let error: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    match (error["msg"].as_str(), error["details"].as_str().filter(|details| !details.is_empty())) {
        (Some(message), Some(details)) => format!("{message}: {details}"),
        (Some(message), None) => message.to_owned(),
        (None, _) => format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_one_address_of_each_family_on_its_own_interface() {
        let ip = |address: &str, interface: Option<u8>| json!({"address": address, "interface": interface});
        let result = json!({"interfaces": [{"name": "net1"}, {"name": "eth0"}], "ips": [
            ip("192.0.2.9/24", Some(0)), ip("fd00::2/64", None), ip("10.0.0.2/24", Some(1)), ip("10.0.0.3/24", Some(1))]});
        let found = addresses(&result, [192, 0, 2, 1].into());
        assert_eq!(found, ["10.0.0.2", "fd00::2"].map(|text| text.parse::<IpAddr>().unwrap()));
    }
}
