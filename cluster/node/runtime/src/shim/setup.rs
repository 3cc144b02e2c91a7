//! Turns a fork of the template into a shim that holds the pod's namespaces.

use std::fmt::Display;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::cgroup::{Group, Layout};
use crate::container::oci::OciRuntime;
use crate::container::{self, PodSandbox, SharedPidNamespace, UserNamespace};
use crate::sys::id_map::{IdMap, is_rootless_node};
use crate::sys::{self, SingleThread};
use crate::wire::{self, ShimSpec};

/// Size of the pod's `/dev/shm`, in bytes.
const SHM_BYTES: u64 = 64 << 20;

/// Everything that a shim creates before it accepts requests. Its working directory is that of the sandbox.
pub struct ShimSetup {
    /// Listens for connections of the agent.
    pub listener: UnixListener,
    /// Namespaces and directories that all containers share.
    pub sandbox: PodSandbox,
    /// PID of the first process of the shared PID namespace, which keeps the namespace alive.
    pub pause_pid: Option<i32>,
    /// Signal descriptor (`signalfd`); readable when a child has exited or a signal was received.
    pub signals: OwnedFd,
    /// The pod's cgroup.
    pub cgroup: PathBuf,
}

/// Removes the pod's cgroup, the only thing that a shim creates outside its directory.
pub fn remove_cgroup(layout: &Layout, cgroup: &Path) {
    if let Err(e) = Group::new(layout, cgroup).remove() {
        note!("{e}");
    }
}

fn step(what: impl Display) -> impl FnOnce(io::Error) -> io::Error {
    move |e| io::Error::new(e.kind(), format!("{what}: {}", container::error_text(&e)))
}

/// Turns a fork of the template into the shim of the sandbox in `dir`.
pub fn set_up(thread: SingleThread, layout: Layout, dir: &Path) -> io::Result<ShimSetup> {
    std::env::set_current_dir(dir).map_err(step(dir.display()))?;
    let spec: ShimSpec = serde_json::from_slice(&std::fs::read(wire::SPEC).map_err(step(wire::SPEC))?)?;
    let cgroup = spec.cgroup();
    create_resources(thread, spec, layout.clone(), dir).inspect_err(|_| remove_cgroup(&layout, &cgroup))
}

fn create_resources(
    thread: SingleThread,
    spec: ShimSpec,
    layout: Layout,
    dir: &Path,
) -> io::Result<ShimSetup> {
    redirect_streams().map_err(step("redirect streams"))?;
    rustix::thread::set_name(c"trireme-shim")?;
    rustix::process::setsid()?;
    let signals = block_signals().map_err(step("signals"))?;
    // Orphans of containers in the machine's PID namespace become children of the shim, which reaps them.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let cgroup = spec.cgroup();
    let pod = Group::new(&layout, &cgroup);
    pod.create_with(&spec.sandbox.cgroup.resources).map_err(step("cgroup"))?;
    let host_mounts = std::fs::File::open("/proc/self/ns/mnt").map_err(step("mount namespace"))?.into();
    let user_namespace = create_namespaces(thread, &spec)?;
    let owner = user_namespace.as_ref().map_or(0, |namespace| namespace.first_id);
    let shm =
        if spec.sandbox.host_ipc { None } else { Some(create_shm(thread, &host_mounts, owner, &spec)?) };
    let handler = create_handler(&spec, &layout, dir).map_err(step("cgroup"))?;
    let is_gvisor = handler.as_ref().is_some_and(OciRuntime::is_gvisor);
    let shared = if spec.sandbox.share_pid && !spec.sandbox.host_pid && !is_gvisor {
        let group = Group::new(&layout, cgroup.join("pause"));
        Some(SharedPidNamespace::create(thread, &group, dir).map_err(step("shared PID namespace"))?)
    } else {
        None
    };
    let (pause_pid, pid_namespace) = shared.unzip();
    let listener = listen().map_err(step("control socket"))?;
    let sandbox = PodSandbox {
        thread,
        root: spec.root,
        layout,
        host_mounts,
        shm,
        pid_namespace,
        host_pid: spec.sandbox.host_pid,
        user_namespace,
        handler,
    };
    Ok(ShimSetup { listener, sandbox, pause_pid, signals, cgroup })
}

/// Returns the sandbox's runtime handler, if it has one, and creates the cgroup for gVisor.
fn create_handler(spec: &ShimSpec, layout: &Layout, dir: &Path) -> io::Result<Option<OciRuntime>> {
    let Some(handler) = spec.sandbox.handler.clone() else { return Ok(None) };
    let pod = spec.sandbox.clone();
    let cgroup = spec.cgroup().join("sandbox");
    let oci = OciRuntime { handler, pod, dir: dir.to_owned(), cgroup, shim_pid: std::process::id() };
    if oci.is_gvisor() {
        Group::new(layout, &oci.cgroup).create()?;
    }
    Ok(Some(oci))
}

/// Redirects standard input to an empty pipe, and output and errors to `shim.log` next to the socket.
pub fn redirect_streams() -> io::Result<()> {
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::APPEND | OFlags::CLOEXEC;
    let log = rustix::fs::open("shim.log", flags, Mode::from_raw_mode(0o600))?;
    // Runtime handlers inherit the input. runsc changes its owner, so it must not be the machine's `/dev/null`.
    rustix::stdio::dup2_stdin(io::pipe()?.0)?;
    rustix::stdio::dup2_stdout(&log)?;
    rustix::stdio::dup2_stderr(&log)?;
    Ok(())
}

/// Blocks the signals that the shim handles, and returns a descriptor that receives them.
pub fn block_signals() -> io::Result<OwnedFd> {
    use std::os::fd::FromRawFd;
    // SAFETY: plain calls; the descriptor is new and owned by nothing else.
    unsafe {
        // The template ignores SIGCHLD, which is inherited.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        for signal in [libc::SIGCHLD, libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
            libc::sigaddset(&mut set, signal);
        }
        sys::check(libc::sigprocmask(libc::SIG_BLOCK, &set, std::ptr::null_mut()))?;
        let fd = sys::check(libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))?;
        Ok(OwnedFd::from_raw_fd(fd))
    }
}

fn create_namespaces(thread: SingleThread, spec: &ShimSpec) -> io::Result<Option<UserNamespace>> {
    let sandbox = &spec.sandbox;
    let mut kinds = Vec::new();
    if !sandbox.host_network {
        kinds.extend([(libc::CLONE_NEWUTS, "uts"), (libc::CLONE_NEWNET, "net")]);
    }
    if !sandbox.host_ipc {
        kinds.push((libc::CLONE_NEWIPC, "ipc"));
    }
    let user_namespace = match spec.first_user {
        Some(first_id) => {
            Some(UserNamespace::create(thread, first_id, &kinds).map_err(step("create the user namespace"))?)
        }
        None => {
            let flags = kinds.iter().fold(0, |all, (kind, _)| all | kind);
            sys::unshare(thread, flags).map_err(step("create namespaces"))?;
            None
        }
    };
    if !sandbox.host_network && !sandbox.hostname.is_empty() {
        rustix::system::sethostname(sandbox.hostname.as_bytes())
            .map_err(|e| step("set the host name")(e.into()))?;
    }
    if !sandbox.host_network {
        enable_loopback().map_err(step("enable the loopback interface"))?;
        // Allow ping and low ports without privileges: the network namespace belongs to the pod.
        set_sysctl("net.ipv4.ping_group_range", "0 2147483647").or_else(ignore_absent)?;
        set_sysctl("net.ipv4.ip_unprivileged_port_start", "0").or_else(ignore_absent)?;
    }
    for (name, value) in &sandbox.sysctls {
        set_sysctl(name, value).map_err(step(format_args!("sysctl {name}={value}")))?;
    }
    Ok(user_namespace)
}

fn ignore_absent(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

fn set_sysctl(name: &str, value: &str) -> io::Result<()> {
    let path = crate::sys::sysctl::path(name).ok_or(io::ErrorKind::InvalidInput)?;
    let file = Path::new("/proc/sys").join(path);
    if !is_rootless_node() {
        return sys::write_control(&file, value);
    }
    let value = if file.ends_with("ping_group_range") { existing_groups(value) } else { value.to_owned() };
    sys::write_control(&file, &value).map_err(|e| match e.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound => {
            io::Error::new(e.kind(), "this kernel does not offer it to a node without root")
        }
        _ => e,
    })
}

/// Ends a range of groups at the last one of the node, because the kernel rejects others.
fn existing_groups(range: &str) -> String {
    let parsed =
        range.trim().split_once([' ', '\t']).map(|(first, last)| (first, last.trim().parse::<u32>()));
    match parsed {
        Some((first, Ok(last))) => format!("{first} {}", last.min(IdMap::of_node().last_group())),
        _ => range.to_owned(),
    }
}

fn enable_loopback() -> io::Result<()> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType};
    let flags = SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?;
    // SAFETY: the request is zeroed, contains a terminated name and lives through both calls.
    unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
            *to = *from as libc::c_char;
        }
        let fd = socket.as_fd().as_raw_fd();
        sys::check(libc::ioctl(fd, libc::SIOCGIFFLAGS, &mut request))?;
        request.ifr_ifru.ifru_flags |= libc::IFF_UP as libc::c_short;
        sys::check(libc::ioctl(fd, libc::SIOCSIFFLAGS, &request)).map(drop)
    }
}

fn create_shm(
    thread: SingleThread,
    host_mounts: &OwnedFd,
    owner: u32,
    spec: &ShimSpec,
) -> io::Result<OwnedFd> {
    let here = std::env::current_dir()?;
    let label = spec.selinux.as_ref().map(|types| types.file_label());
    container::create_shm_namespace(thread, host_mounts, &here, SHM_BYTES, owner, label.as_deref())
        .map_err(step("create /dev/shm"))
}

fn listen() -> io::Result<UnixListener> {
    let listener = bind_privately(wire::SOCKET, UnixListener::bind)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Replaces a socket in the working directory. An absolute path may exceed the 108 bytes of a socket address.
pub fn bind_privately<S>(name: &'static str, bind: fn(&'static str) -> io::Result<S>) -> io::Result<S> {
    std::fs::remove_file(name).or_else(ignore_absent)?;
    let before = rustix::process::umask(Mode::from_raw_mode(0o177));
    let socket = bind(name);
    rustix::process::umask(before);
    socket
}
