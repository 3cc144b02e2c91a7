//! Turns a container's specification and image into a launch plan that contains everything the shim needs.

use std::collections::{BTreeSet, HashMap};
use std::path::{Component, Path, PathBuf};

use super::sandbox_entry::SandboxEntry;
use crate::container::{
    Filter, IMAGE_MOUNT_POINT, ImageMount, Launch, apparmor, default_masked, default_readonly,
    oci_seccomp_profile, resolve_capabilities, volume_data_dirs,
};
use crate::error::RuntimeError;
use crate::image::{Claim, ImageConfig, Record, Store};
use crate::selinux::ContainerLabels;
use crate::spec::{ContainerSpec, HandlerKind, Mount, SandboxSpec, Seccomp};
use crate::status::{ContainerState, ContainerStatus};
use crate::sys::id_map::is_rootless_node;
use crate::sys::sysctl::{self, Namespace};

/// Number of digits of a container's id that form its directory name: short, because the mount options
/// contain it three times.
const DIR_NAME: usize = 16;
/// File in the directory of a container with its mounts of the machine.
pub const MOUNTS: &str = "mounts.json";
/// Maximum size of environment and arguments together, in bytes; the kernel's limit is similar.
const MAX_ARGUMENT_BYTES: usize = 4 << 20;

fn invalid(field: &'static str, reason: impl Into<String>) -> RuntimeError {
    RuntimeError::Invalid { field, reason: reason.into() }
}

/// Returns the directory name of a container.
pub fn dir_name(id: &str) -> &str {
    &id[..DIR_NAME.min(id.len())]
}

/// Rejects an id that is not a valid name of a directory and a cgroup.
pub fn check_id(id: &str) -> Result<(), RuntimeError> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
    match !id.is_empty() && id.len() <= 128 && !id.starts_with('.') && id.bytes().all(allowed) {
        true => Ok(()),
        false => Err(invalid("id", format!("{id:?} must consist of 1 to 128 letters, digits and `_.-`"))),
    }
}

/// Rejects a sandbox with contradictory namespaces, or with sysctls that would change the machine's own
/// settings.
pub fn check_namespaces(spec: &SandboxSpec) -> Result<(), RuntimeError> {
    if spec.private_users && (spec.host_network || spec.host_pid || spec.host_ipc) {
        let reason =
            "a pod with its own user namespace cannot use the machine's network, PID or IPC namespace";
        return Err(invalid("private_users", reason));
    }
    for name in spec.sysctls.keys() {
        let shared = match sysctl::namespace(name) {
            Some(Namespace::Network) => spec.host_network,
            Some(Namespace::Ipc) => spec.host_ipc,
            None => true,
        };
        if shared {
            return Err(invalid(
                "sysctls",
                format!("{name} would change the whole machine, not only the pod"),
            ));
        }
    }
    Ok(())
}

/// Rejects a sandbox that needs the machine's root on a node without it.
pub fn check_privileges(spec: &SandboxSpec) -> Result<(), RuntimeError> {
    let features = [
        (spec.private_users, "hostUsers: false"),
        (spec.handler.is_some(), "a RuntimeClass with an external handler"),
    ];
    let refused = features.into_iter().find(|(is_used, _)| *is_used && is_rootless_node());
    refused.map_or(Ok(()), |(_, feature)| Err(RuntimeError::NeedsRoot(feature)))
}

fn check_size(args: &[String], env: &[(String, String)]) -> Result<(), RuntimeError> {
    let bytes: usize = args.iter().map(String::len).sum::<usize>()
        + env.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>();
    if bytes > MAX_ARGUMENT_BYTES {
        return Err(invalid(
            "env",
            format!("arguments and environment are larger than {MAX_ARGUMENT_BYTES} bytes"),
        ));
    }
    Ok(())
}

/// Returns a path of the container as an absolute one without `..`.
fn absolute(path: &Path) -> PathBuf {
    let mut clean = PathBuf::from("/");
    for part in path.components() {
        if part == Component::ParentDir {
            clean.pop();
        } else if let Component::Normal(name) = part {
            clean.push(name);
        }
    }
    clean
}

/// Reduces a value with a NUL byte to that byte. The start fails in either case, and its error quotes the value,
/// which may be from a Secret.
fn redact_invalid(value: &mut String) {
    if value.contains('\0') {
        *value = "\0".to_owned();
    }
}

/// Rejects a target container whose PID namespace cannot be joined: it is not in the same sandbox or not
/// running.
fn check_target_container(entry: &SandboxEntry, id: &str) -> Result<(), RuntimeError> {
    match entry.state.lock().containers.get(id).map(|status| status.state) {
        Some(ContainerState::Running) => Ok(()),
        Some(_) => {
            let what = "target container";
            let state = "not running".to_owned();
            Err(RuntimeError::WrongState { what, id: id.to_owned(), state })
        }
        None => Err(RuntimeError::ContainerNotFound(id.to_owned())),
    }
}

/// Returns a container's launch plan and initial status, and the claims that protect its layers from garbage
/// collection.
pub fn plan_launch(
    store: &Store,
    entry: &SandboxEntry,
    mut spec: ContainerSpec,
) -> Result<(Launch, ContainerStatus, Vec<Claim>), RuntimeError> {
    let reference = if spec.image_id.is_empty() { &spec.image } else { &spec.image_id };
    let (record, claim) =
        store.find_and_claim(reference).ok_or_else(|| RuntimeError::ImageNotFound(reference.clone()))?;
    let image = &record.info.config;
    let mut args = arguments(&spec, image)?;
    let mut env = environment(&spec, image, &entry.spec.sandbox.hostname);
    check_size(&args, &env)?;
    args.iter_mut().chain(env.iter_mut().map(|(_, value)| value)).for_each(redact_invalid);
    spec.mounts.iter_mut().for_each(|mount| mount.container_path = absolute(&mount.container_path));
    let sandbox = &entry.spec.sandbox;
    sandbox.handler.iter().try_for_each(|handler| handler.check_container(sandbox, &spec))?;
    if let Some(id) = &spec.target_container {
        check_target_container(entry, id)?;
    }
    let capabilities = resolve_capabilities(spec.privileged, &spec.cap_add, &spec.cap_drop);
    let (filter, oci_seccomp) =
        seccomp(sandbox, &spec, capabilities).map_err(|reason| invalid("seccompProfile", reason))?;
    let apparmor = apparmor::resolve(&spec.apparmor, spec.privileged)
        .map_err(|reason| invalid("appArmorProfile", reason))?;
    let selinux =
        entry.spec.selinux.as_ref().map(|pod| ContainerLabels::resolve(pod, sandbox, &spec)).transpose()?;
    let volumes = image_volumes(store, &spec.mounts)?;
    let volume_images = volumes.iter().map(|volume| volume.image_id.clone()).collect();
    let (image_mounts, mut claims): (_, Vec<Claim>) = volumes.into_iter().map(|v| (v.mount, v.claim)).unzip();
    claims.push(claim);
    let id = hex::encode(rand::random::<[u8; 32]>());
    let status = ContainerStatus { volume_images, ..initial_status(entry, &spec, &id, &record.info.id) };
    let launch = Launch {
        dir: dir_name(&id).to_owned(),
        layers: layers(&record),
        args,
        env: env.into(),
        cwd: if spec.working_dir.is_empty() { image.working_dir.clone() } else { spec.working_dir },
        image_user: image.user.clone(),
        capabilities,
        masked_paths: paths_or_default(spec.masked_paths, || default_masked().to_vec(), spec.privileged),
        readonly_paths: paths_or_default(spec.readonly_paths, default_readonly, spec.privileged),
        declared_volumes: declared_volumes(image, &spec.mounts),
        cgroup: entry.cgroup().join(&id),
        id,
        user: spec.user,
        privileged: spec.privileged,
        read_only_root: spec.read_only_root,
        no_new_privs: spec.no_new_privs,
        target_container: spec.target_container,
        filter,
        oci_seccomp,
        apparmor,
        selinux,
        mounts: spec.mounts.into_iter().filter(|mount| mount.image.is_empty()).collect(),
        image_mounts,
        devices: spec.devices,
        hooks: spec.hooks,
        tty: spec.tty,
        stdin: spec.stdin,
        stdin_once: spec.stdin_once,
        resources: spec.resources,
        rlimits: spec.rlimits,
        oom_score_adj: spec.oom_score_adj,
        log_path: spec.log_path,
        log_limits: spec.log_limits,
        stop: spec.stop,
        has_device_list: false,
    };
    Ok((launch, status, claims))
}

/// Returns the seccomp profile for the built-in runtime, or else for a handler. gVisor needs none: its own kernel
/// executes the system calls.
fn seccomp(
    sandbox: &SandboxSpec,
    spec: &ContainerSpec,
    capabilities: u64,
) -> Result<(Filter, Option<serde_json::Value>), String> {
    let seccomp = if spec.privileged { &Seccomp::Unconfined } else { &spec.seccomp };
    Ok(match sandbox.handler.as_ref().map(|handler| handler.kind) {
        None => (Filter::compile(seccomp, capabilities)?, None),
        Some(HandlerKind::Runc) => (Filter::default(), oci_seccomp_profile(seccomp, capabilities)?),
        Some(HandlerKind::Gvisor) => (Filter::default(), None),
    })
}

fn initial_status(entry: &SandboxEntry, spec: &ContainerSpec, id: &str, image_id: &str) -> ContainerStatus {
    ContainerStatus {
        id: id.to_owned(),
        sandbox_id: entry.id().to_owned(),
        name: spec.name.clone(),
        attempt: spec.attempt,
        state: ContainerState::Created,
        pid: 0,
        created_at: jiff::Timestamp::now(),
        started_at: None,
        finished_at: None,
        exit_code: None,
        signal: None,
        oom_killed: false,
        message: String::new(),
        image_ref: if spec.image.is_empty() { spec.image_id.clone() } else { spec.image.clone() },
        image_id: image_id.to_owned(),
        volume_images: Vec::new(),
        labels: spec.labels.clone(),
        annotations: spec.annotations.clone(),
        log_path: spec.log_path.clone(),
        user: None,
    }
}

/// Directory of an empty layer: an overlay needs a lower layer, but an image may have none.
const EMPTY_LAYER: &str = "empty";
/// Directory of a second empty layer, for image volumes whose image has no layers.
const SECOND_EMPTY_LAYER: &str = "none";

fn layers(record: &Record) -> Vec<String> {
    let names: Vec<String> = record.layers().rev().map(|d| Store::layer_name(d).to_owned()).collect();
    // Overlayfs rejects duplicate directories. The uppermost one hides the others anyway.
    let mut seen = std::collections::HashSet::new();
    let names: Vec<String> = names.into_iter().filter(|n| seen.insert(n.clone())).collect();
    if names.is_empty() { vec![EMPTY_LAYER.to_owned()] } else { names }
}

/// An image that is mounted as a volume.
struct ImageVolume {
    image_id: String,
    mount: ImageMount,
    claim: Claim,
}

fn image_volumes(store: &Store, mounts: &[Mount]) -> Result<Vec<ImageVolume>, RuntimeError> {
    let one = |mount: &Mount| {
        let not_found = || RuntimeError::ImageNotFound(mount.image.clone());
        let (record, claim) = store.find_and_claim(&mount.image).ok_or_else(not_found)?;
        let mut layers = layers(&record);
        if layers.len() == 1 {
            // An overlay without an upper layer needs two lower ones.
            layers.push(if layers[0] == EMPTY_LAYER { SECOND_EMPTY_LAYER } else { EMPTY_LAYER }.to_owned());
        }
        let sub_path = mount.sub_path.clone().unwrap_or_default();
        let mount = ImageMount { layers, sub_path, container_path: mount.container_path.clone() };
        Ok(ImageVolume { image_id: record.info.id, mount, claim })
    };
    mounts.iter().filter(|mount| !mount.image.is_empty()).map(one).collect()
}

/// Returns the paths that the image declares as volumes. The pod's own volumes replace those at or below their path, so
/// that they keep what the container writes there.
fn declared_volumes(image: &ImageConfig, mounts: &[Mount]) -> Vec<PathBuf> {
    let paths = image.volumes.iter().map(|path| Path::new("/").join(path));
    let paths = paths.filter_map(|path| {
        let parts = crate::sys::plain_components(&path).filter(|parts| !parts.is_empty())?;
        Some(Path::new("/").join(parts.into_iter().collect::<PathBuf>()))
    });
    let is_free = |path: &PathBuf| !mounts.iter().any(|mount| path.starts_with(&mount.container_path));
    let paths: BTreeSet<PathBuf> = paths.filter(is_free).collect();
    paths.into_iter().collect()
}

/// Combines command and arguments as in Kubernetes: a command replaces the image's entry point and arguments,
/// arguments replace only the latter.
fn arguments(spec: &ContainerSpec, image: &ImageConfig) -> Result<Vec<String>, RuntimeError> {
    let args = if spec.command.is_empty() {
        let tail = if spec.args.is_empty() { &image.cmd } else { &spec.args };
        [&image.entrypoint[..], tail].concat()
    } else {
        [&spec.command[..], &spec.args].concat()
    };
    if args.is_empty() { Err(invalid("command", "no command specified")) } else { Ok(args) }
}

fn environment(spec: &ContainerSpec, image: &ImageConfig, hostname: &str) -> Vec<(String, String)> {
    let mut env: Vec<(String, String)> = Vec::new();
    // Each Service of the namespace adds seven variables.
    let mut positions: HashMap<String, usize> = HashMap::new();
    let mut put = |key: &str, value: &str| {
        let position = *positions.entry(key.to_owned()).or_insert(env.len());
        match env.get_mut(position) {
            Some(entry) => entry.1 = value.to_owned(),
            None => env.push((key.to_owned(), value.to_owned())),
        }
    };
    if !hostname.is_empty() {
        put("HOSTNAME", hostname);
    }
    for pair in &image.env {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        put(key, value);
    }
    spec.env.expose().iter().for_each(|(key, value)| put(key, value));
    env
}

fn paths_or_default(
    specified: Option<Vec<PathBuf>>,
    default: impl FnOnce() -> Vec<PathBuf>,
    privileged: bool,
) -> Vec<PathBuf> {
    if privileged { Vec::new() } else { specified.unwrap_or_else(default) }
}

/// Creates the container's directory: upper layer, work directory, mount point, the list of its mounts, and that of
/// its layers for the garbage collector.
pub fn create_dirs(root: &Path, launch: &Launch) -> Result<(), RuntimeError> {
    let dir = root.join("containers").join(&launch.dir);
    for path in [dir.join("u"), dir.join("w"), dir.join("m")] {
        std::fs::create_dir_all(&path).map_err(RuntimeError::io(&path))?;
    }
    for path in volume_data_dirs(launch).map(|path| dir.join(path)) {
        std::fs::create_dir_all(&path).map_err(RuntimeError::io(&path))?;
    }
    if !launch.image_mounts.is_empty() {
        let path = dir.join(IMAGE_MOUNT_POINT);
        std::fs::create_dir_all(&path).map_err(RuntimeError::io(&path))?;
    }
    let volumes = launch.image_mounts.iter().flat_map(|m| &m.layers);
    let layers: BTreeSet<&str> = launch.layers.iter().chain(volumes).map(String::as_str).collect();
    for empty in [EMPTY_LAYER, SECOND_EMPTY_LAYER].into_iter().filter(|name| layers.contains(name)) {
        let path = root.join("images/layers").join(empty);
        std::fs::create_dir_all(&path).map_err(RuntimeError::io(&path))?;
    }
    let path = dir.join(MOUNTS);
    let mounts = serde_json::to_vec(&launch.mounts).map_err(std::io::Error::from);
    mounts.and_then(|mounts| std::fs::write(&path, mounts)).map_err(RuntimeError::io(&path))?;
    let path = dir.join("layers");
    let list: Vec<&str> = layers.into_iter().collect();
    std::fs::write(&path, list.join("\n")).map_err(RuntimeError::io(&path))
}

/// Returns the layer directories that containers of this root use.
pub fn layers_in_use(root: &Path) -> std::io::Result<BTreeSet<String>> {
    use std::io::ErrorKind::{NotADirectory, NotFound};
    let mut layers = BTreeSet::new();
    let dirs = match std::fs::read_dir(root.join("containers")) {
        Err(error) if error.kind() == NotFound => return Ok(layers),
        dirs => dirs?,
    };
    for dir in dirs {
        match std::fs::read(dir?.path().join("layers")) {
            // The container is being created or removed.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {}
            list => layers.extend(String::from_utf8_lossy(&list?).lines().map(str::to_owned)),
        }
    }
    Ok(layers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_list_of_layers_is_not_an_empty_one() {
        let root = tempfile::tempdir().unwrap();
        let container = |name: &str| root.path().join("containers").join(name);
        assert!(layers_in_use(root.path()).unwrap().is_empty());
        ["a", "new"].iter().for_each(|name| std::fs::create_dir_all(container(name)).unwrap());
        std::fs::write(container("a/layers"), "x\ny").unwrap();
        assert_eq!(Vec::from_iter(layers_in_use(root.path()).unwrap()), ["x", "y"]);
        std::fs::create_dir(container("new/layers")).unwrap();
        assert!(layers_in_use(root.path()).is_err());
    }

    #[test]
    fn commands_and_arguments_are_combined() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let image = ImageConfig { entrypoint: words("e"), cmd: words("c d"), ..ImageConfig::default() };
        for (command, args, expected) in
            [("", "", "e c d"), ("", "x", "e x"), ("y", "", "y"), ("y", "x", "y x")]
        {
            let spec =
                ContainerSpec { command: words(command), args: words(args), ..ContainerSpec::default() };
            assert_eq!(arguments(&spec, &image).expect("arguments"), words(expected));
        }
        assert!(arguments(&ContainerSpec::default(), &ImageConfig::default()).is_err());
    }

    #[test]
    fn volumes_of_the_image_give_way_to_those_of_the_pod() {
        let mounts =
            ["/data", "/var/lib/db/"].map(|path| Mount { container_path: path.into(), ..Mount::default() });
        for (declared, expected) in [
            (vec!["/cache/", "work", "/cache"], vec!["/cache", "/work"]),
            (vec!["/data", "/data/deeper", "/var/lib/db"], vec![]),
            (vec!["/database", "/var/lib"], vec!["/database", "/var/lib"]),
            (vec!["/", "", "/a/../b"], vec![]),
        ] {
            let volumes = declared.iter().map(|path| (*path).to_owned()).collect();
            let image = ImageConfig { volumes, ..ImageConfig::default() };
            let expected: Vec<PathBuf> = expected.into_iter().map(PathBuf::from).collect();
            assert_eq!(declared_volumes(&image, &mounts), expected, "{declared:?}");
        }
    }

    #[test]
    fn environments_are_merged() {
        let image = ImageConfig { env: vec!["A=1".into(), "B".into()], ..ImageConfig::default() };
        let env = vec![("A".to_owned(), "2".to_owned())];
        let spec = ContainerSpec { env: base::Secret::new(env), ..ContainerSpec::default() };
        let pair = |k: &str, v: &str| (k.to_owned(), v.to_owned());
        assert_eq!(environment(&spec, &image, "h"), [pair("HOSTNAME", "h"), pair("A", "2"), pair("B", "")]);
    }

    #[test]
    fn ids_are_valid_directory_names() {
        assert!(check_id("3f1c-a_b.c").is_ok());
        for bad in ["", ".", "..", "a/b", "a b"] {
            assert!(check_id(bad).is_err(), "{bad:?}");
        }
    }
}
