//! Content of a bundle's `config.json`, as defined by the OCI runtime specification. Pure.

use std::path::{Path, PathBuf};

use caps::Capability;
use rustix::fs::StatVfsMountFlags;
use serde_json::{Value, json};

use super::OciRuntime;
use crate::container::Launch;
use crate::container::identity::Identity;
use crate::container::mounts::devices::ListedDevice;

const VERSION: &str = "1.0.2";
/// Last capability that all releases of gVisor have. They reject unknown ones.
const LAST_GVISOR_CAPABILITY: Capability = Capability::CAP_AUDIT_READ;
/// User and group of `pause`.
const NOBODY: u32 = 65_534;

/// Prepared parts of a container.
pub struct Bundle {
    /// Mount point of the root file system.
    pub rootfs: PathBuf,
    /// Result of [`process`] for its first process.
    pub process: Value,
    /// Volumes, in the order in which they are mounted.
    pub binds: Vec<Bind>,
    /// Devices besides the default ones.
    pub devices: Vec<ListedDevice>,
    /// A process whose PID namespace it joins.
    pub pid_namespace_of: Option<i32>,
    /// It uses the machine's cgroup namespace.
    pub shows_all_cgroups: bool,
}

/// A bind mount.
pub struct Bind {
    /// Mount point in the launcher's mount namespace.
    pub source: PathBuf,
    /// Absolute path in the container.
    pub target: PathBuf,
    /// Flags of the source. They are repeated as options, because runtimes reset all others when they set one.
    pub flags: StatVfsMountFlags,
    /// Receive later mounts of the machine.
    pub is_slave: bool,
}

/// Returns the configuration of gVisor's sandbox.
pub fn sandbox(oci: &OciRuntime, rootfs: &Path, hostname: &str) -> Value {
    json!({
        "ociVersion": VERSION,
        "root": {"path": rootfs, "readonly": true},
        "hostname": hostname,
        "process": {"args": ["/pause"], "cwd": "/", "user": {"uid": NOBODY, "gid": NOBODY}, "capabilities": {},
            "noNewPrivileges": true},
        "annotations": annotations(oci, "sandbox"),
        "linux": {"namespaces": [
            {"type": "mount"}, {"type": "pid"}, {"type": "ipc"}, {"type": "uts"},
            {"type": "network", "path": format!("/proc/{}/ns/net", oci.shim_pid)},
        ]},
    })
}

/// Returns the configuration of a container.
pub fn container(oci: &OciRuntime, launch: &Launch, bundle: &Bundle) -> Value {
    let mut config = json!({
        "ociVersion": VERSION,
        "root": {"path": bundle.rootfs, "readonly": launch.read_only_root},
        "process": bundle.process,
        "mounts": mounts(oci, launch, &bundle.binds),
        "linux": {"namespaces": namespaces(oci, bundle.pid_namespace_of, bundle.shows_all_cgroups)},
    });
    if oci.is_gvisor() {
        config["annotations"] = annotations(oci, "container");
        return config;
    }
    let linux = &mut config["linux"];
    // The shim has set the limits of the cgroup.
    linux["cgroupsPath"] = json!(Path::new("/").join(&launch.cgroup));
    linux["resources"] = json!({"devices": device_rules(launch.privileged, &bundle.devices)});
    linux["devices"] = bundle.devices.iter().map(device).collect();
    linux["maskedPaths"] = json!(launch.masked_paths);
    linux["readonlyPaths"] = json!(launch.readonly_paths);
    // With `hostIPC`, the runtime also gives this label to the machine's message queues.
    let needs_label = !oci.pod.host_ipc || launch.selinux.as_ref().is_some_and(|labels| labels.is_confined);
    if let Some(label) = launch.file_label().filter(|_| needs_label) {
        linux["mountLabel"] = json!(label);
    }
    if let Some(profile) = &launch.oci_seccomp {
        linux["seccomp"] = profile.clone();
    }
    if !launch.hooks.is_empty() {
        config["hooks"] = json!({"createContainer": launch.hooks});
    }
    config
}

/// Returns the description of a process of a container.
pub fn process(
    oci: &OciRuntime,
    launch: &Launch,
    identity: &Identity,
    args: &[String],
    env: &[(String, String)],
    oom_score_adj: i32,
) -> Value {
    let is_known = |c: &Capability| !oci.is_gvisor() || c.index() <= LAST_GVISOR_CAPABILITY.index();
    let granted = caps::all().into_iter().filter(|c| launch.capabilities & c.bitmask() != 0).filter(is_known);
    let mut bounding: Vec<String> = granted.map(|c| c.to_string()).collect();
    bounding.sort();
    // Linux takes them from other users than root in execve; gVisor may not.
    let held = if identity.uid == 0 || !oci.is_gvisor() { bounding.as_slice() } else { &[] };
    let rlimits = launch.rlimits.iter().map(|limit| {
        let name = format!("RLIMIT_{}", limit.name.trim_start_matches("RLIMIT_"));
        json!({"type": name, "soft": limit.soft.min(limit.hard), "hard": limit.hard})
    });
    let mut process = json!({
        "terminal": launch.tty,
        "user": {"uid": identity.uid, "gid": identity.gid, "additionalGids": identity.groups},
        "args": args,
        "env": env.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>(),
        "cwd": Path::new("/").join(&launch.cwd),
        "capabilities": {"bounding": bounding, "effective": held, "permitted": held},
        "rlimits": rlimits.collect::<Vec<_>>(),
        "noNewPrivileges": launch.no_new_privs,
        "oomScoreAdj": oom_score_adj,
    });
    if let Some(label) = launch.process_label() {
        process["selinuxLabel"] = json!(label);
    }
    if let Some(profile) = launch.apparmor.as_ref().filter(|_| !oci.is_gvisor()) {
        process["apparmorProfile"] = json!(profile);
    }
    process
}

/// Returns the user of the first process in a container's configuration.
pub fn identity(config: &Value) -> Option<Identity> {
    let process = &config["process"];
    let id = |value: &Value| u32::try_from(value.as_u64()?).ok();
    let user = &process["user"];
    let home =
        process["env"].as_array()?.iter().find_map(|variable| variable.as_str()?.strip_prefix("HOME="));
    Some(Identity {
        is_host_user: false,
        uid: id(&user["uid"])?,
        gid: id(&user["gid"])?,
        groups: user["additionalGids"].as_array()?.iter().map(id).collect::<Option<_>>()?,
        home: home?.to_owned(),
    })
}

/// Returns the annotations by which gVisor assigns containers to a sandbox.
fn annotations(oci: &OciRuntime, container_type: &str) -> Value {
    json!({
        "io.kubernetes.cri.container-type": container_type,
        "io.kubernetes.cri.sandbox-id": oci.sandbox_id(),
        "io.kubernetes.cri.sandbox-name": oci.pod.name,
        "io.kubernetes.cri.sandbox-namespace": oci.pod.namespace,
    })
}

/// Returns the container's own namespaces. It inherits the others: from the shim, or from gVisor's sandbox.
fn namespaces(oci: &OciRuntime, pid_namespace_of: Option<i32>, shows_all_cgroups: bool) -> Vec<Value> {
    let mut namespaces = vec![json!({"type": "mount"})];
    if !oci.is_gvisor() && !shows_all_cgroups {
        namespaces.push(json!({"type": "cgroup"}));
    }
    let inherits_pids = if oci.is_gvisor() { oci.pod.share_pid } else { oci.pod.host_pid };
    match pid_namespace_of {
        _ if inherits_pids => {}
        Some(pid) => namespaces.push(json!({"type": "pid", "path": format!("/proc/{pid}/ns/pid")})),
        None => namespaces.push(json!({"type": "pid"})),
    }
    namespaces
}

fn mounts(oci: &OciRuntime, launch: &Launch, binds: &[Bind]) -> Vec<Value> {
    let mount = |target: &str, kind: &str, options: &[&str]| json!({"destination": target, "type": kind, "source": kind, "options": options});
    let usual = ["nosuid", "noexec", "nodev"];
    let kernel = ["nosuid", "noexec", "nodev", if launch.privileged { "rw" } else { "ro" }];
    let mut mounts = vec![
        mount("/proc", "proc", &usual),
        mount("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        mount(
            "/dev/pts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        mount("/sys", "sysfs", &kernel),
    ];
    if !oci.is_gvisor() {
        mounts.extend([mount("/dev/mqueue", "mqueue", &usual), mount("/sys/fs/cgroup", "cgroup", &kernel)]);
    }
    mounts.extend(binds.iter().map(bind));
    mounts
}

fn bind(bind: &Bind) -> Value {
    let flags = [
        (StatVfsMountFlags::RDONLY, "ro"),
        (StatVfsMountFlags::NOSUID, "nosuid"),
        (StatVfsMountFlags::NODEV, "nodev"),
        (StatVfsMountFlags::NOEXEC, "noexec"),
    ];
    let mut options = vec!["rbind", if bind.is_slave { "rslave" } else { "rprivate" }];
    options.extend(flags.into_iter().filter(|(flag, _)| bind.flags.contains(*flag)).map(|(_, name)| name));
    json!({"destination": bind.target, "type": "bind", "source": bind.source, "options": options})
}

fn device(device: &ListedDevice) -> Value {
    json!({"path": device.path, "type": device.kind, "major": device.major, "minor": device.minor,
        "fileMode": device.mode, "uid": device.owner.0, "gid": device.owner.1})
}

/// Returns the rules of the device cgroup. Runtimes add those for the default devices.
fn device_rules(privileged: bool, devices: &[ListedDevice]) -> Vec<Value> {
    let allow = |device: &ListedDevice| {
        json!({"allow": true, "type": device.kind, "major": device.major, "minor": device.minor,
            "access": device.permissions})
    };
    let mut rules = vec![json!({"allow": privileged, "access": "rwm"})];
    rules.extend(devices.iter().filter(|_| !privileged).map(allow));
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Handler, HandlerKind, SandboxSpec};

    fn runtime(kind: HandlerKind, pod: SandboxSpec) -> OciRuntime {
        let handler = Handler { name: "h".into(), program: "/p".into(), args: Vec::new(), kind };
        OciRuntime { handler, pod, dir: "/s".into(), cgroup: "pod/sandbox".into(), shim_pid: 7 }
    }

    fn config(kind: HandlerKind, uid: u32, privileged: bool) -> Value {
        let launch: Launch = serde_json::from_value(json!({
            "id": "c", "dir": "c", "layers": [], "args": ["sh"], "env": [], "cwd": "work", "image_user": "",
            "user": {"supplemental_groups": [], "strict_groups": false}, "privileged": privileged,
            "capabilities": Capability::CAP_KILL.bitmask() | Capability::CAP_BPF.bitmask(), "read_only_root": true,
            "no_new_privs": true, "filter": {"flags": 0, "program": []}, "oci_seccomp": {"defaultAction": "A"},
            "apparmor": "strict", "mounts": [], "devices": [], "hooks": [{"path": "/hook"}],
            "masked_paths": ["/proc/kcore"], "readonly_paths": ["/proc/sys"], "tty": false, "stdin": false,
            "stdin_once": false, "resources": {}, "rlimits": [{"name": "NOFILE", "soft": 9, "hard": 2}],
            "selinux": {"process": "p", "file": "f", "shared_file": "s", "layer": "l", "is_confined": true},
            "oom_score_adj": 0, "cgroup": "pod/c", "log_path": "",
        }))
        .expect("launch");
        let oci = runtime(kind, SandboxSpec::default());
        let identity = Identity { uid, gid: 2, groups: vec![2, 3], home: "/h".into(), is_host_user: false };
        let flags = StatVfsMountFlags::RDONLY | StatVfsMountFlags::NODEV;
        let path = "/dev/x".into();
        let permissions = "r".into();
        let bundle = Bundle {
            rootfs: "/m".into(),
            process: process(&oci, &launch, &identity, &launch.args, &[("HOME".into(), "/h".into())], 5),
            binds: vec![Bind { source: "/s/0".into(), target: "/v".into(), flags, is_slave: false }],
            devices: vec![ListedDevice {
                path,
                kind: 'c',
                major: 1,
                minor: 2,
                mode: 0o600,
                owner: (0, 0),
                permissions,
            }],
            pid_namespace_of: None,
            shows_all_cgroups: privileged,
        };
        let config = container(&oci, &launch, &bundle);
        assert_eq!(super::identity(&config), Some(identity));
        config
    }

    #[test]
    fn the_configuration_has_the_settings_of_the_container() {
        let runc = config(HandlerKind::Runc, 0, false);
        let gvisor = config(HandlerKind::Gvisor, 0, false);
        let user = config(HandlerKind::Runc, 1, false);
        let privileged = config(HandlerKind::Runc, 0, true);
        let device = json!({"allow": true, "type": "c", "major": 1, "minor": 2, "access": "r"});
        for (config, pointer, expected) in [
            (&runc, "/root", json!({"path": "/m", "readonly": true})),
            (&runc, "/process/cwd", json!("/work")),
            (&runc, "/process/noNewPrivileges", json!(true)),
            (&runc, "/process/apparmorProfile", json!("strict")),
            (&runc, "/process/selinuxLabel", json!("p")),
            (&runc, "/linux/mountLabel", json!("f")),
            (&runc, "/process/rlimits", json!([{"type": "RLIMIT_NOFILE", "soft": 2, "hard": 2}])),
            (&runc, "/process/capabilities/effective", json!(["CAP_BPF", "CAP_KILL"])),
            (&runc, "/mounts/3/options/3", json!("ro")),
            (&runc, "/mounts/6/options", json!(["rbind", "rprivate", "ro", "nodev"])),
            (&runc, "/linux/cgroupsPath", json!("/pod/c")),
            (&runc, "/linux/resources/devices", json!([{"allow": false, "access": "rwm"}, device])),
            (&runc, "/linux/devices/0/path", json!("/dev/x")),
            (&runc, "/linux/maskedPaths", json!(["/proc/kcore"])),
            (&runc, "/linux/readonlyPaths", json!(["/proc/sys"])),
            (&runc, "/linux/seccomp/defaultAction", json!("A")),
            (&runc, "/hooks/createContainer/0/path", json!("/hook")),
            (
                &user,
                "/process/capabilities",
                json!({"bounding": ["CAP_BPF", "CAP_KILL"], "effective": ["CAP_BPF", "CAP_KILL"],
                    "permitted": ["CAP_BPF", "CAP_KILL"]}),
            ),
            (&privileged, "/mounts/3/options/3", json!("rw")),
            (&privileged, "/linux/resources/devices", json!([{"allow": true, "access": "rwm"}])),
            (&gvisor, "/process/capabilities/bounding", json!(["CAP_KILL"])),
            (&gvisor, "/annotations/io.kubernetes.cri.container-type", json!("container")),
            (&gvisor, "/annotations/io.kubernetes.cri.sandbox-id", json!("trireme-7-sandbox")),
            (&gvisor, "/linux", json!({"namespaces": [{"type": "mount"}, {"type": "pid"}]})),
        ] {
            assert_eq!(config.pointer(pointer), Some(&expected), "{pointer}");
        }
    }

    #[test]
    fn pid_namespaces_are_new_joined_or_inherited() {
        let shared = || SandboxSpec { share_pid: true, ..SandboxSpec::default() };
        let joined = json!({"type": "pid", "path": "/proc/9/ns/pid"});
        for (kind, pod, of, expected) in [
            (HandlerKind::Runc, SandboxSpec::default(), None, Some(json!({"type": "pid"}))),
            (HandlerKind::Runc, shared(), Some(9), Some(joined)),
            (HandlerKind::Runc, SandboxSpec { host_pid: true, ..shared() }, Some(9), None),
            (HandlerKind::Gvisor, shared(), Some(9), None),
        ] {
            let found = namespaces(&runtime(kind, pod), of, false).into_iter().find(|n| n["type"] == "pid");
            assert_eq!(found, expected);
        }
    }
}
