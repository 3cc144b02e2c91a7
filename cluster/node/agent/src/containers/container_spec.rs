//! Converts a pod's specification to the runtime's: user, capabilities, mounts, limits. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::formats::quantity::Quantity;
use k8s_openapi::api::core::v1::{
    Container, Pod, PodSecurityContext, SecurityContext, VolumeDevice, VolumeMount,
};
use runtime::{
    AppArmor, CgroupSpec, ContainerSpec, Device, Handler, ImageInfo, Mount, Propagation, Relabel, Resources,
    SandboxSpec, Seccomp, StopRequest, UserSpec,
};

use crate::containers::hooks;
use crate::pod::{qos, spec, total};
use crate::pod_settings::env::{EnvError, ExpansionLimit, expand};
use crate::pod_settings::security::SecurityConfig;
use crate::pod_settings::selinux;
use crate::volumes::{Layout, VolumePaths};

/// Labels that identify a container's pod; the same as those of other runtimes.
pub const LABEL_POD: &str = "io.kubernetes.pod.name";
pub const LABEL_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub const LABEL_UID: &str = "io.kubernetes.pod.uid";
pub const LABEL_CONTAINER: &str = "io.kubernetes.container.name";
/// Annotation of a sandbox: grace period of its containers in seconds, for when the pod is no longer known.
pub const ANNOTATION_GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";

/// Annotation of a container: its stop signal, if it is not SIGTERM.
pub const ANNOTATION_STOP_SIGNAL: &str = "trireme.io/stop-signal";

/// `PATH_MAX` of Linux.
const MAX_PATH_BYTES: usize = 4096;

/// Error of a container specification: the message of `CreateContainerConfigError`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("container's runAsUser breaks non-root policy (pod: \"{pod}\", container: {container})")]
    RunsAsRoot { pod: String, container: String },
    #[error("container has runAsNonRoot and image will run as root (pod: \"{pod}\", container: {container})")]
    ImageRunsAsRoot { pod: String, container: String },
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root \
         (pod: \"{pod}\", container: {container})"
    )]
    ImageUserIsName { user: String, pod: String, container: String },
    #[error("subPathExpr expands to more than {MAX_PATH_BYTES} bytes")]
    SubPathTooLong,
    #[error("cannot find volume \"{volume}\" to mount into container \"{container}\"")]
    NoVolume { volume: String, container: String },
    #[error("localhostProfile must be set if {0} type is Localhost")]
    NoProfileName(&'static str),
    #[error("seccomp profile \"{0}\" is outside of the node's profile directory")]
    SeccompPath(String),
    #[error(transparent)]
    Variables(#[from] EnvError),
    #[error("missing value for {0}")]
    SubPathExpr(String),
    #[error("error SubPath `{0}` must not be an absolute path")]
    AbsoluteSubPath(String),
    #[error("unable to provision SubPath `{0}`: must not contain '..'")]
    SubPathParent(String),
}

/// Input for a container's configuration.
pub struct ContainerInput<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub attempt: u32,
    pub image: &'a ImageInfo,
    pub env: Vec<(String, String)>,
    pub layout: &'a Layout,
    pub volumes: &'a VolumePaths,
    /// Directory of the pod's container logs.
    pub log_dir: &'a Path,
    pub machine_memory: u64,
    pub security: &'a SecurityConfig,
}

/// Directory of a pod's container logs.
pub fn log_dir(base: &Path, pod: &Pod) -> PathBuf {
    base.join(format!("{}_{}_{}", spec::namespace(pod), spec::name(pod), spec::uid(pod)))
}

fn labels(pod: &Pod) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    labels.insert(LABEL_POD.to_owned(), spec::name(pod).to_owned());
    labels.insert(LABEL_NAMESPACE.to_owned(), spec::namespace(pod).to_owned());
    labels.insert(LABEL_UID.to_owned(), spec::uid(pod).to_owned());
    labels
}

fn grace(pod: &Pod) -> std::time::Duration {
    spec::seconds(spec::spec(pod).termination_grace_period_seconds.unwrap_or(30))
}

/// Configuration of a pod's sandbox.
pub fn sandbox(
    pod: &Pod,
    hostname: String,
    attempt: u32,
    log_dir: PathBuf,
    handler: Option<Handler>,
) -> SandboxSpec {
    let s = spec::spec(pod);
    let sysctls = s.security_context.iter().flat_map(|c| c.sysctls.iter().flatten());
    SandboxSpec {
        id: spec::uid(pod).to_owned(),
        name: spec::name(pod).to_owned(),
        namespace: spec::namespace(pod).to_owned(),
        hostname,
        host_network: s.host_network == Some(true),
        host_pid: s.host_pid == Some(true),
        host_ipc: s.host_ipc == Some(true),
        share_pid: s.share_process_namespace == Some(true),
        private_users: s.host_users == Some(false),
        selinux_level: selinux::pod_level(pod),
        sysctls: sysctls.map(|s| (s.name.clone(), s.value.clone())).collect(),
        labels: labels(pod),
        annotations: BTreeMap::from([(ANNOTATION_GRACE.to_owned(), grace(pod).as_secs().to_string())]),
        attempt,
        cgroup: CgroupSpec {
            parent: qos::parent_cgroup(qos::class(pod)).to_owned(),
            resources: pod_resources(pod),
        },
        log_dir,
        handler,
    }
}

/// Requests and limits of the pod's cgroup. A resource is limited only if the pod as a whole is.
pub fn pod_resources(pod: &Pod) -> Resources {
    let requests = total::requests(pod);
    let limits = total::limits(pod);
    let limit = |name: &str| limits.get(name).filter(|_| total::is_limited(pod, name));
    let cpu = limit("cpu").map(|q| qos::cpu_quota(q.milli_value()));
    // The overhead of a BestEffort pod gives it no weight.
    let requested_cpu = requests.get("cpu").filter(|_| qos::class(pod) != qos::Class::BestEffort);
    Resources {
        cpu_shares: Some(qos::cpu_shares(requested_cpu.map_or(0, Quantity::milli_value))),
        huge_pages: huge_pages(&requests),
        cpu_quota: cpu,
        cpu_period: cpu.map(|_| 100_000),
        memory_limit: limit("memory").map(|q| q.value() as u64),
        ..Resources::default()
    }
}

/// Requests and limits of one container.
pub fn resources(pod: &Pod, c: &Container) -> Resources {
    let cpu_limit = qos::effective_limit_milli(pod, c, "cpu");
    let requested_cpu = c.resources.as_ref().and_then(|r| r.requests.as_ref()?.get("cpu"));
    let requested_cpu = requested_cpu.map(|text| Quantity::from(text).milli_value()).or(cpu_limit);
    // Its own limits replace those of the pod.
    let limits = spec::spec(pod).resources.iter().chain(&c.resources).flat_map(|r| r.limits.iter().flatten());
    let limits = limits.map(|(name, text)| (name.clone(), Quantity::from(text))).collect();
    Resources {
        cpu_shares: Some(qos::cpu_shares(requested_cpu.unwrap_or(0))),
        cpu_quota: cpu_limit.map(qos::cpu_quota),
        cpu_period: cpu_limit.map(|_| 100_000),
        memory_limit: qos::effective_limit_milli(pod, c, "memory").map(|m| (m / 1000) as u64),
        huge_pages: huge_pages(&limits),
        ..Resources::default()
    }
}

/// Amounts such as `hugepages-2Mi`, by the kernel's names for the page sizes (`2MB`). The runtime allows no others.
fn huge_pages(amounts: &total::Amounts) -> BTreeMap<String, u64> {
    let sizes =
        amounts.iter().filter_map(|(name, amount)| Some((name.strip_prefix("hugepages-")?, amount.value())));
    sizes
        .filter(|(_, bytes)| *bytes > 0)
        .map(|(size, bytes)| (size.replace('i', "B"), bytes as u64))
        .collect()
}

/// Command and arguments of a container, with variables expanded.
fn commands(
    c: &Container,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<(Vec<String>, Vec<String>), EnvError> {
    let limit = ExpansionLimit::default();
    let lookup = limit.apply(lookup);
    let expanded = |list: &Option<Vec<String>>| list.iter().flatten().map(|t| expand(t, &lookup)).collect();
    let both = (expanded(&c.command), expanded(&c.args));
    limit.check().map(|()| both)
}

/// Configuration of a container.
pub fn container(input: ContainerInput<'_>) -> Result<ContainerSpec, SpecError> {
    let pod = input.pod;
    let c = input.container;
    let none = SecurityContext::default();
    let own = c.security_context.as_ref().unwrap_or(&none);
    let no_pod_context = PodSecurityContext::default();
    let shared = spec::spec(pod).security_context.as_ref().unwrap_or(&no_pod_context);
    check_non_root(&input, own, shared)?;
    let lookup = |name: &str| input.env.iter().find(|(k, _)| k == name).map(|(_, v)| v.clone());
    let (command, args) = commands(c, lookup)?;
    let privileged = own.privileged == Some(true);
    let capability = |list: Option<&Option<Vec<String>>>| list.and_then(Clone::clone).unwrap_or_default();
    let caps = own.capabilities.as_ref();
    let unmasked = own.proc_mount.as_deref() == Some("Unmasked");
    let mut labels = labels(pod);
    labels.insert(LABEL_CONTAINER.to_owned(), c.name.clone());
    let signal = c.lifecycle.as_ref().and_then(|l| l.stop_signal.clone());
    let signal = signal.unwrap_or_else(|| input.image.config.stop_signal.clone());
    let stop = StopRequest { signal: hooks::signal_number(&signal), grace: grace(pod) };
    let signal = (!signal.is_empty()).then(|| (ANNOTATION_STOP_SIGNAL.to_owned(), signal));
    Ok(ContainerSpec {
        name: c.name.clone(),
        attempt: input.attempt,
        image_id: input.image.id.clone(),
        image: c.image.clone().unwrap_or_default(),
        command,
        args,
        working_dir: c.working_dir.clone().unwrap_or_default(),
        mounts: mounts(&input, lookup)?,
        user: user(own, shared, input.volumes),
        privileged,
        cap_add: capability(caps.map(|c| &c.add)),
        cap_drop: capability(caps.map(|c| &c.drop)),
        read_only_root: own.read_only_root_filesystem == Some(true),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        seccomp: seccomp(own, shared, privileged, input.security)?,
        apparmor: apparmor(own, shared)?,
        selinux: selinux::options(pod, c),
        tty: c.tty == Some(true),
        stdin: c.stdin == Some(true),
        stdin_once: c.stdin_once == Some(true),
        devices: devices(&input)?,
        resources: resources(pod, c),
        log_path: input.log_dir.join(&c.name).join(format!("{}.log", input.attempt)),
        masked_paths: unmasked.then(Vec::new),
        readonly_paths: unmasked.then(Vec::new),
        labels,
        annotations: signal.into_iter().collect(),
        oom_score_adj: qos::oom_score_adj(pod, c, input.machine_memory),
        env: input.env.into(),
        stop,
        ..ContainerSpec::default()
    })
}

fn check_non_root(
    input: &ContainerInput<'_>,
    own: &SecurityContext,
    shared: &PodSecurityContext,
) -> Result<(), SpecError> {
    if own.run_as_non_root.or(shared.run_as_non_root) != Some(true) {
        return Ok(());
    }
    let pod = spec::display(input.pod);
    let container = input.container.name.clone();
    match own.run_as_user.or(shared.run_as_user) {
        Some(0) => Err(SpecError::RunsAsRoot { pod, container }),
        Some(_) => Ok(()),
        None => match input.image.config.uid() {
            Some(0) => Err(SpecError::ImageRunsAsRoot { pod, container }),
            Some(_) => Ok(()),
            None => Err(SpecError::ImageUserIsName { user: input.image.config.user.clone(), pod, container }),
        },
    }
}

fn user(own: &SecurityContext, shared: &PodSecurityContext, volumes: &VolumePaths) -> UserSpec {
    let number = |n: Option<i64>| n.and_then(|n| u32::try_from(n).ok());
    let groups = shared.supplemental_groups.iter().flatten().copied().chain(shared.fs_group);
    UserSpec {
        uid: number(own.run_as_user.or(shared.run_as_user)),
        gid: number(own.run_as_group.or(shared.run_as_group)),
        supplemental_groups: groups.filter_map(|g| u32::try_from(g).ok()).collect(),
        strict_groups: shared.supplemental_groups_policy.as_deref() == Some("Strict"),
        // This applies to all containers of the pod, so that they agree on the owners in their shared volumes.
        mounts_user_files: volumes.values().any(|volume| volume.is_user_mount),
    }
}

/// Seccomp profile of the container, or else of the pod, or else the node's default. Privileged containers are
/// unconfined.
fn seccomp(
    own: &SecurityContext,
    shared: &PodSecurityContext,
    privileged: bool,
    node: &SecurityConfig,
) -> Result<Seccomp, SpecError> {
    if privileged {
        return Ok(Seccomp::Unconfined);
    }
    let Some(profile) = own.seccomp_profile.as_ref().or(shared.seccomp_profile.as_ref()) else {
        return Ok(if node.seccomp_default { Seccomp::RuntimeDefault } else { Seccomp::Unconfined });
    };
    match profile.type_.as_str() {
        "RuntimeDefault" => Ok(Seccomp::RuntimeDefault),
        "Localhost" => {
            let name = profile.localhost_profile.as_deref().filter(|name| !name.is_empty());
            let name = name.ok_or(SpecError::NoProfileName("seccompProfile"))?;
            if Path::new(name).components().any(|part| !matches!(part, std::path::Component::Normal(_))) {
                return Err(SpecError::SeccompPath(name.to_owned()));
            }
            Ok(Seccomp::Localhost(node.seccomp_dir.join(name)))
        }
        _ => Ok(Seccomp::Unconfined),
    }
}

fn apparmor(own: &SecurityContext, shared: &PodSecurityContext) -> Result<AppArmor, SpecError> {
    let Some(profile) = own.app_armor_profile.as_ref().or(shared.app_armor_profile.as_ref()) else {
        return Ok(AppArmor::Inherited);
    };
    match (profile.type_.as_str(), profile.localhost_profile.as_deref().map(str::trim)) {
        ("Localhost", None | Some("")) => Err(SpecError::NoProfileName("appArmorProfile")),
        ("Localhost", Some(name)) => Ok(AppArmor::Localhost(name.to_owned())),
        ("Unconfined", _) => Ok(AppArmor::Unconfined),
        _ => Ok(AppArmor::RuntimeDefault),
    }
}

fn mounts(
    input: &ContainerInput<'_>,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<Vec<Mount>, SpecError> {
    let pod = input.pod;
    let c = input.container;
    let uid = spec::uid(pod);
    let mut mounts = Vec::new();
    for m in c.volume_mounts.iter().flatten() {
        let (host_path, image, is_read_only) = match image_volume(pod, &m.name) {
            Some(image) => (PathBuf::new(), image, true),
            None => {
                let missing = || SpecError::NoVolume { volume: m.name.clone(), container: c.name.clone() };
                let volume = input.volumes.get(&m.name).ok_or_else(missing)?;
                (volume.path.clone(), String::new(), volume.read_only)
            }
        };
        let is_managed = input.volumes.get(&m.name).is_some_and(|volume| volume.is_managed);
        let is_protected = input.volumes.get(&m.name).is_some_and(|volume| volume.is_protected);
        mounts.push(Mount {
            host_path,
            image,
            relabel: is_managed.then(|| selinux::relabel(pod, c, Some(m.name.as_str()))),
            sub_path: sub_path(m, &lookup)?,
            container_path: PathBuf::from(&m.mount_path),
            read_only: m.read_only == Some(true) || is_read_only,
            recursive_read_only: is_protected
                || matches!(m.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible")),
            propagation: match m.mount_propagation.as_deref() {
                Some("Bidirectional") => Propagation::Bidirectional,
                Some("HostToContainer") => Propagation::HostToContainer,
                _ => Propagation::Private,
            },
        });
    }
    let dir = input.layout.pod(uid);
    for (file, path) in
        [("etc-hosts", "/etc/hosts"), ("resolv.conf", "/etc/resolv.conf"), ("hostname", "/etc/hostname")]
    {
        if !mounts.iter().any(|m| m.container_path == Path::new(path)) {
            let has_read_only_root =
                c.security_context.as_ref().is_some_and(|own| own.read_only_root_filesystem == Some(true));
            // On Kubernetes, too, the hosts file stays writable.
            let read_only = has_read_only_root && path != "/etc/hosts";
            mounts.push(Mount {
                read_only,
                ..file_mount(dir.join(file), path, selinux::relabel(pod, c, None))
            });
        }
    }
    if let Some(path) = c.termination_message_path.as_deref().filter(|p| !p.is_empty()) {
        mounts.push(file_mount(
            input.layout.termination_log(uid, &c.name, input.attempt),
            path,
            Relabel::Private,
        ));
    }
    Ok(mounts)
}

/// Image of an image volume; `None` for other volumes. The runtime mounts it.
fn image_volume(pod: &Pod, name: &str) -> Option<String> {
    let volume = spec::spec(pod).volumes.iter().flatten().find(|volume| volume.name == name)?;
    Some(volume.image.as_ref()?.reference.clone().unwrap_or_default())
}

/// Block volumes: devices, at the paths that the container specifies.
fn devices(input: &ContainerInput<'_>) -> Result<Vec<Device>, SpecError> {
    let c = input.container;
    let device = |d: &VolumeDevice| {
        let missing = || SpecError::NoVolume { volume: d.name.clone(), container: c.name.clone() };
        let volume = input.volumes.get(&d.name).ok_or_else(missing)?;
        Ok(Device {
            host_path: volume.path.clone(),
            container_path: PathBuf::from(&d.device_path),
            permissions: if volume.read_only { "r" } else { "rwm" }.to_owned(),
        })
    };
    c.volume_devices.iter().flatten().map(device).collect()
}

fn file_mount(host_path: PathBuf, container_path: &str, relabel: Relabel) -> Mount {
    Mount {
        host_path,
        container_path: PathBuf::from(container_path),
        relabel: Some(relabel),
        ..Mount::default()
    }
}

fn sub_path(m: &VolumeMount, lookup: impl Fn(&str) -> Option<String>) -> Result<Option<PathBuf>, SpecError> {
    let given = |path: &Option<String>| path.clone().filter(|p| !p.is_empty());
    let path = match given(&m.sub_path_expr) {
        Some(expr) => expand_path(&expr, lookup)?,
        None => given(&m.sub_path).unwrap_or_default(),
    };
    if path.starts_with('/') {
        return Err(SpecError::AbsoluteSubPath(path));
    }
    if path.split('/').any(|part| part == "..") {
        return Err(SpecError::SubPathParent(path));
    }
    Ok((!path.is_empty()).then(|| PathBuf::from(path)))
}

/// Expands `subPathExpr`. Its variables must not be empty.
fn expand_path(expr: &str, lookup: impl Fn(&str) -> Option<String>) -> Result<String, SpecError> {
    let missing = std::cell::RefCell::new(std::collections::BTreeSet::new());
    let limit = ExpansionLimit::default();
    let text = expand(
        expr,
        limit.apply(|name| {
            let value = lookup(name).filter(|v| !v.is_empty());
            if value.is_none() {
                missing.borrow_mut().insert(name.to_owned());
            }
            value
        }),
    );
    if text.len() > MAX_PATH_BYTES || limit.check().is_err() {
        return Err(SpecError::SubPathTooLong);
    }
    let missing: Vec<String> = missing.into_inner().into_iter().collect();
    if missing.is_empty() { Ok(text) } else { Err(SpecError::SubPathExpr(missing.join(", "))) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::VolumePath;
    use serde_json::{Value, json};

    fn build(pod_spec: Value, image_user: &str) -> Result<ContainerSpec, SpecError> {
        let pod: Pod = serde_json::from_value(
            json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": pod_spec}),
        )
        .unwrap();
        let mut image = ImageInfo { id: "sha256:1".into(), ..ImageInfo::default() };
        image.config.user = image_user.to_owned();
        container(ContainerInput {
            pod: &pod,
            container: &pod.spec.as_ref().unwrap().containers[0],
            attempt: 2,
            image: &image,
            env: vec![("A".into(), "1".into())],
            layout: &Layout::new(Path::new("/d")),
            volumes: &VolumePaths::from([
                ("c".to_owned(), VolumePath::new("/d/c".into(), true)),
                ("h".to_owned(), VolumePath { is_managed: false, ..VolumePath::new("/srv".into(), false) }),
                ("b".to_owned(), VolumePath::new("/dev/loop9".into(), false)),
            ]),
            log_dir: Path::new("/log"),
            machine_memory: 8 << 30,
            security: &SecurityConfig {
                seccomp_dir: "/profiles".into(),
                seccomp_default: false,
                allowed_unsafe_sysctls: Vec::new(),
            },
        })
    }

    #[test]
    fn pod_fields_are_passed_to_the_runtime() {
        let c = build(
            json!({"securityContext": {"runAsUser": 1000, "fsGroup": 5, "supplementalGroups": [7]},
            "volumes": [{"name": "c", "configMap": {"name": "x"}}, {"name": "h", "hostPath": {"path": "/srv"}}],
            "containers": [{"name": "a", "image": "i", "command": ["x", "$(A)"], "args": ["$(B)"],
                "terminationMessagePath": "/dev/termination-log",
                "resources": {"limits": {"cpu": "500m", "memory": "64Mi", "hugepages-2Mi": "4Mi"}, "requests": {"cpu": "250m"}},
                "securityContext": {"runAsGroup": 3, "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]},
                    "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false},
                "volumeDevices": [{"name": "b", "devicePath": "/dev/disk"}],
                "volumeMounts": [{"name": "c", "mountPath": "/c"},
                    {"name": "h", "mountPath": "/h", "subPathExpr": "d$(A)"}]}]}),
            "",
        )
        .unwrap();
        assert_eq!((c.command, c.args), (vec!["x".to_owned(), "1".to_owned()], vec!["$(B)".to_owned()]));
        assert_eq!((c.user.uid, c.user.gid, c.user.supplemental_groups), (Some(1000), Some(3), vec![7, 5]));
        assert!(c.read_only_root && c.no_new_privs && c.seccomp == Seccomp::Unconfined);
        let r = c.resources;
        assert_eq!(r.huge_pages, [("2MB".to_owned(), 4 << 20)].into());
        assert_eq!((r.cpu_shares, r.cpu_quota, r.memory_limit), (Some(256), Some(50_000), Some(64 << 20)));
        assert_eq!(c.log_path, Path::new("/log/a/2.log"));
        let by_path = |p: &str| c.mounts.iter().find(|m| m.container_path == Path::new(p)).unwrap();
        assert!(by_path("/c").read_only && !by_path("/h").read_only);
        assert_eq!(
            ["/c", "/h", "/etc/hosts"].map(|path| by_path(path).relabel.is_some()),
            [true, false, true]
        );
        let files = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];
        assert_eq!(files.map(|path| by_path(path).read_only), [false, true, true]);
        let [device] = c.devices.as_slice() else { panic!("one device: {:?}", c.devices) };
        assert_eq!(
            (device.host_path.as_path(), device.permissions.as_str()),
            (Path::new("/dev/loop9"), "rwm")
        );
        assert_eq!(by_path("/h").sub_path.as_deref(), Some(Path::new("d1")));
        assert_eq!(by_path("/etc/hosts").host_path, Path::new("/d/pods/u/etc-hosts"));
        assert_eq!(by_path("/dev/termination-log").host_path, Path::new("/d/pods/u/containers/a/2"));
        assert_eq!(c.oom_score_adj, 993);
    }

    #[test]
    fn weights_and_huge_pages_are_those_of_the_kubelet() {
        let requests = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let pages = |amount: &str| json!({"requests": {"hugepages-2Mi": amount}, "limits": {"hugepages-2Mi": amount}});
        let pod_level = json!({"requests": {"cpu": "1", "hugepages-2Mi": "8Mi"}, "limits": {"cpu": "2", "hugepages-2Mi": "8Mi"}});
        let init = json!([{"name": "s", "restartPolicy": "Always", "resources": requests("250m")},
            {"name": "i", "resources": requests("1")}]);
        // Shares and MiB of huge pages: of the pod, and of its main container.
        for (mut spec, main, expected) in [
            (json!({"overhead": {"cpu": "250m"}}), json!({}), [(2, 0), (2, 0)]),
            (json!({"overhead": {"cpu": "250m"}}), requests("500m"), [(768, 0), (512, 0)]),
            (json!({"initContainers": init}), requests("500m"), [(1280, 0), (512, 0)]),
            (json!({}), json!({"requests": {"cpu": "0"}, "limits": {"cpu": "1"}}), [(2, 0), (2, 0)]),
            (json!({}), pages("4Mi"), [(2, 4), (2, 4)]),
            (json!({"resources": pod_level}), json!({}), [(1024, 8), (2048, 8)]),
            (json!({"resources": pod_level}), pages("0"), [(1024, 8), (2048, 0)]),
        ] {
            spec["containers"] = json!([{"name": "a", "resources": main}]);
            let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            let both = [pod_resources(&pod), resources(&pod, &spec::spec(&pod).containers[0])];
            let found =
                both.map(|r| (r.cpu_shares.unwrap(), r.huge_pages.get("2MB").map_or(0, |bytes| bytes >> 20)));
            assert_eq!(found, expected, "{spec}");
        }
    }

    #[test]
    fn sub_paths_stay_inside_the_volume() {
        let of = |field: &str, path: &str| {
            build(
                json!({"volumes": [{"name": "h", "hostPath": {"path": "/srv"}}], "containers": [{"name": "a",
                "volumeMounts": [{"name": "h", "mountPath": "/h", field: path}]}]}),
                "",
            )
            .map(|c| c.mounts[0].sub_path.clone())
            .map_err(|e| e.to_string())
        };
        let cases = [
            ("subPath", "a/b", Ok("a/b")),
            ("subPathExpr", "$(A)/b", Ok("1/b")),
            ("subPathExpr", "$(A)/$(NO)", Err("missing value for NO")),
            ("subPathExpr", &"$(A)".repeat(4097), Err("subPathExpr expands to more than 4096 bytes")),
            ("subPathExpr", "/$(A)", Err("error SubPath `/1` must not be an absolute path")),
            ("subPath", "a/../..", Err("unable to provision SubPath `a/../..`: must not contain '..'")),
        ];
        for (field, path, expected) in cases {
            let expected = expected.map(|p| Some(PathBuf::from(p))).map_err(str::to_owned);
            assert_eq!(of(field, path), expected, "{path}");
        }
    }

    #[test]
    fn run_as_non_root_rejects_root() {
        let pod = |uid: Value| json!({"containers": [{"name": "a", "securityContext": {"runAsNonRoot": true, "runAsUser": uid}}]});
        let message = |spec: Value, user: &str| build(spec, user).map(|_| ()).map_err(|e| e.to_string());
        assert_eq!(
            message(pod(json!(0)), "").unwrap_err(),
            "container's runAsUser breaks non-root policy (pod: \"p_ns(u)\", container: a)"
        );
        assert!(message(pod(Value::Null), "").unwrap_err().contains("image will run as root"));
        assert!(message(pod(Value::Null), "www").unwrap_err().contains("non-numeric user (www)"));
        assert_eq!(message(pod(Value::Null), "1000"), Ok(()));
        assert_eq!(message(pod(json!(5)), ""), Ok(()));
    }
}
