//! Container Device Interface (CDI): files in which drivers describe the changes to a container that a device requires.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use runtime::{ContainerSpec, Device, Hook, Mount};
use rustix::fs::{CWD, FileType, Mode};
use serde::Deserialize;
use serde_json::Value;

/// Changes to a container. Unknown ones are an error: the device would not work without them.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Edits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<MountEdit>,
    hooks: Vec<HookEdit>,
    additional_gids: Vec<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
    path: PathBuf,
    host_path: Option<PathBuf>,
    permissions: Option<String>,
    r#type: Option<String>,
    major: Option<u32>,
    minor: Option<u32>,
    file_mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
}

impl DeviceNode {
    /// Creates the node in `dir` if the specification has its numbers: then it need not exist on the machine.
    fn create(&mut self, dir: &Path) -> io::Result<()> {
        let (Some(kind @ ("b" | "c" | "u")), Some(major)) = (self.r#type.as_deref(), self.major) else {
            return Ok(());
        };
        // Only the machine's root can create devices. Without it, the container gets the machine's device at that path.
        if runtime::rootless::is_rootless() {
            return Ok(());
        }
        let minor = self.minor.unwrap_or(0);
        let path = dir.join(format!("{kind}-{major}-{minor}"));
        let kind = if kind == "b" { FileType::BlockDevice } else { FileType::CharacterDevice };
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        match rustix::fs::mknodat(CWD, &path, kind, Mode::empty(), rustix::fs::makedev(major, minor)) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        rustix::fs::chmod(&path, Mode::from_raw_mode(self.file_mode.unwrap_or(0o666) & 0o777))?;
        std::os::unix::fs::chown(&path, self.uid, self.gid)?;
        self.host_path = Some(path);
        Ok(())
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MountEdit {
    host_path: PathBuf,
    container_path: PathBuf,
    r#type: Option<String>,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct HookEdit {
    hook_name: String,
    #[serde(flatten)]
    hook: Hook,
}

/// Returns the edits for devices such as `example.com/gpu=0`. Later directories override earlier ones. Blocking.
pub fn resolve(dirs: &[PathBuf], mut names: BTreeSet<String>) -> Result<Vec<Edits>, String> {
    let files = dirs.iter().rev().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let mut edits = Vec::new();
    let mut unreadable = String::new();
    for path in files
        .filter(|path| path.extension().is_some_and(|extension| extension == "json" || extension == "yaml"))
    {
        // The file of another driver may be invalid.
        let Ok(spec) =
            read(&path).inspect_err(|error| unreadable += &format!("; {}: {error}", path.display()))
        else {
            continue;
        };
        let kind = spec["kind"].as_str().unwrap_or_default();
        let mut common = Some(&spec);
        for device in spec["devices"].as_array().into_iter().flatten() {
            let name = device["name"].as_str().map_or_else(|| device["name"].to_string(), str::to_owned);
            if names.remove(&format!("{kind}={name}")) {
                for part in common.take().into_iter().chain([device]) {
                    let parsed = Option::<Edits>::deserialize(&part["containerEdits"]);
                    edits.extend(
                        parsed.map_err(|error| format!("CDI specification {}: {error}", path.display()))?,
                    );
                }
            }
        }
    }
    match names.first() {
        None => Ok(edits),
        Some(name) => Err(format!(
            "unresolvable CDI device {name}: no specification in {dirs:?} defines it{unreadable}"
        )),
    }
}

fn read(path: &Path) -> Result<Value, String> {
    let text = std::fs::read(path).map(base::config_file::to_text).map_err(|error| error.to_string())?;
    let parsed = api::json::parse(text.as_bytes())
        .or_else(|_| api::schema::parse_yaml(&text).map(|parsed| parsed.value));
    let mut specification = parsed.map_err(|error| error.to_string())?;
    api::json::remove_nulls(&mut specification);
    Ok(specification.into())
}

impl Edits {
    /// Creates the device nodes that are given by their numbers in `dir`. Blocking.
    pub fn create_nodes(&mut self, dir: &Path) -> io::Result<()> {
        self.device_nodes.iter_mut().try_for_each(|node| node.create(dir))
    }

    pub fn apply(self, spec: &mut ContainerSpec) -> Result<(), String> {
        let variables = self.env.iter().filter_map(|variable| variable.split_once('='));
        spec.env.expose_mut().extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        spec.user.supplemental_groups.extend(self.additional_gids.into_iter().filter(|gid| *gid != 0));
        for DeviceNode { path, host_path, permissions, .. } in self.device_nodes {
            let permissions = permissions.unwrap_or_else(|| "rwm".to_owned());
            add_device(
                spec,
                Device {
                    host_path: host_path.unwrap_or_else(|| path.clone()),
                    container_path: path,
                    permissions,
                },
            );
        }
        for MountEdit { host_path, container_path, r#type, options } in self.mounts {
            if let Some(kind) = r#type.filter(|kind| !matches!(kind.as_str(), "" | "bind" | "none")) {
                return Err(format!(
                    "CDI mount {} has the type {kind}: only bind mounts are supported",
                    container_path.display()
                ));
            }
            add_mount(spec, host_path, container_path, options.iter().any(|option| option == "ro"));
        }
        for HookEdit { hook_name, hook } in self.hooks {
            if hook_name != "createContainer" {
                return Err(format!(
                    "CDI hook {} is a {hook_name} hook: only createContainer is supported",
                    hook.path.display()
                ));
            }
            spec.hooks.push(hook);
        }
        Ok(())
    }
}

/// Adds a device, replacing one at the same path.
pub fn add_device(spec: &mut ContainerSpec, device: Device) {
    spec.devices.retain(|other| other.container_path != device.container_path);
    spec.devices.push(device);
}

/// Adds a bind mount, replacing one at the same path.
pub fn add_mount(spec: &mut ContainerSpec, host_path: PathBuf, container_path: PathBuf, read_only: bool) {
    spec.mounts.retain(|other| other.container_path != container_path);
    spec.mounts.push(Mount { host_path, container_path, read_only, ..Mount::default() });
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: &str = "
kind: example.com/gpu
containerEdits: {env: [COMMON=1]}
devices:
- {name: 0, containerEdits: {env: [A=1]}}
- {name: b, containerEdits: {env: [B=1]}}
- {name: nulls, containerEdits: {env: null, hooks: [{hookName: createContainer, path: /bin/x, args: null}]}}
- {name: net, containerEdits: {netDevices: [{name: eth1}]}}
- {name: late, containerEdits: {hooks: [{hookName: poststop, path: /bin/x}]}}
";

    #[test]
    fn devices_are_applied_whole_or_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("gpu.yaml"), SPEC).unwrap();
        std::fs::write(dir.path().join("other.json"), "{").unwrap();
        let variables = |devices: &str| {
            let names = devices.split(' ').map(|name| format!("example.com/gpu={name}")).collect();
            let mut spec = ContainerSpec::default();
            resolve(&[dir.path().to_owned()], names)?
                .into_iter()
                .try_for_each(|edits| edits.apply(&mut spec))?;
            Ok::<Vec<String>, String>(spec.env.into_exposed().into_iter().map(|(name, _)| name).collect())
        };
        assert_eq!(variables("0 b").unwrap(), ["COMMON", "A", "B"]);
        assert_eq!(variables("nulls").unwrap(), ["COMMON"]);
        for (devices, expected) in
            [("0 c", "example.com/gpu=c"), ("c", "other.json"), ("net", "netDevices"), ("late", "poststop")]
        {
            let error = variables(devices).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
