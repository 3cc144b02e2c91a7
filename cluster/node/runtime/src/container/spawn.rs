//! Parent's side of starting a process: forks it and reads its messages until it has executed its program or
//! failed.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType};

use super::child::{self, ExecTarget, Io};
use super::parent_channel::{ChildMessage, ParentChannel};
use super::pid_namespace::SharedPidNamespace;
use super::{Failure, Launch, PodSandbox, Step, host_user};
use crate::cgroup::Group;
use crate::status::ContainerUser;
use crate::sys::id_map::{IdMap, is_rootless_node};
use crate::sys::{self, Fork, scm_rights};

/// Timeout from fork to exec: mounts of unreachable network file systems could block the child forever.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A process that has executed its program.
pub struct SpawnedProcess {
    /// PID in the shim's PID namespace.
    pub pid: i32,
    /// Master of its terminal.
    pub terminal_master: Option<OwnedFd>,
    /// Its user and groups; only set for the first process of a container.
    pub user: Option<ContainerUser>,
    /// Settings that could not be applied, but are not important enough to fail.
    pub warnings: Vec<String>,
}

/// Starts a container's first process, in the PID namespace `target` or in that of the sandbox.
pub fn start_container(
    sandbox: &PodSandbox,
    launch: &Launch,
    target: Option<&SharedPidNamespace>,
    io: Io,
) -> Result<SpawnedProcess, Failure> {
    let shared = target.or(sandbox.pid_namespace.as_ref()).filter(|_| !sandbox.host_pid);
    let pid_namespace = match shared {
        Some(shared) => PidNamespace::Join(&shared.namespace),
        None if sandbox.host_pid => PidNamespace::Inherit,
        None => PidNamespace::New,
    };
    spawn(sandbox, launch, pid_namespace, |parent| child::run_container(sandbox, launch, shared, io, parent))
}

/// Starts an additional process in the container whose first process is `pid`.
pub fn exec_in_container(
    sandbox: &PodSandbox,
    launch: &Launch,
    pid: i32,
    args: &[String],
    env: &[(String, String)],
    io: Io,
) -> Result<SpawnedProcess, Failure> {
    let open = |kind: &str| std::fs::File::open(format!("/proc/{pid}/ns/{kind}")).map(OwnedFd::from);
    let mount_namespace = open("mnt").step("open the container's mount namespace")?;
    let cgroup_namespace = open("cgroup").ok();
    let pid_namespace = open("pid").step("open the container's PID namespace")?;
    let user_namespace =
        open_nested_user_namespace(launch, pid).step("open the container's user namespace")?;
    // Only root may join the machine's PID namespace, even from inside.
    let is_inherited = sandbox.host_pid && is_rootless_node();
    let pids = if is_inherited { PidNamespace::Inherit } else { PidNamespace::Join(&pid_namespace) };
    let target = ExecTarget { mount_namespace, cgroup_namespace, user_namespace, args, env };
    spawn(sandbox, launch, pids, |parent| child::run_exec(sandbox, launch, &target, io, parent))
}

/// Opens the user namespace of the container whose first process is `pid`, if the runtime may have created one for it.
fn open_nested_user_namespace(launch: &Launch, pid: i32) -> io::Result<Option<std::fs::File>> {
    let map = IdMap::of_node();
    let may_be_host_user = launch.user.mounts_user_files && map.host_user().is_some();
    if !map.has_one_user() && !may_be_host_user {
        return Ok(None);
    }
    let namespace = std::fs::File::open(format!("/proc/{pid}/ns/user"))?;
    let is_nested = namespace.metadata()?.ino() != std::fs::metadata("/proc/self/ns/user")?.ino();
    Ok(is_nested.then_some(namespace))
}

/// PID namespace of a new process.
enum PidNamespace<'a> {
    /// The one of the shim.
    Inherit,
    /// A new one, whose first process it is.
    New,
    /// An existing one.
    Join(&'a OwnedFd),
}

fn spawn(
    sandbox: &PodSandbox,
    launch: &Launch,
    pid_namespace: PidNamespace<'_>,
    run: impl FnOnce(&ParentChannel) -> Result<Infallible, Failure>,
) -> Result<SpawnedProcess, Failure> {
    let flags = SocketFlags::CLOEXEC;
    let (ours, theirs) = rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)
        .step("create a socket pair")?;
    let group = Group::new(&sandbox.layout, &launch.cgroup);
    let cgroup_dir = group.open_v2_dir().step("open the cgroup")?;
    let namespaces = if matches!(pid_namespace, PidNamespace::New) { libc::CLONE_NEWPID } else { 0 };
    let (forked, in_v2) = sys::fork_into(sandbox.thread, namespaces, cgroup_dir.as_ref()).step("fork")?;
    match forked {
        Fork::Child => {
            drop(ours);
            let parent =
                ParentChannel::new(sandbox.thread, theirs, matches!(pid_namespace, PidNamespace::Join(_)));
            let entered = enter_cgroup_and_pid_namespace(&group, in_v2, &pid_namespace);
            let Err(failure) = entered.and_then(|()| run(&parent));
            parent.fail(failure)
        }
        Fork::Parent(pid) => {
            drop(theirs);
            wait_until_executed(&ours, pid)
        }
    }
}

/// First steps of the child.
fn enter_cgroup_and_pid_namespace(
    group: &Group<'_>,
    in_v2: bool,
    pid_namespace: &PidNamespace<'_>,
) -> Result<(), Failure> {
    // Containers in the machine's PID namespace can see this process.
    sys::make_undumpable().step("make the process undumpable")?;
    group.enter(in_v2).step("enter the cgroup")?;
    match pid_namespace {
        // Applies to its successor; the process itself stays outside.
        PidNamespace::Join(namespace) => {
            sys::setns(namespace, libc::CLONE_NEWPID).step("join the PID namespace")
        }
        PidNamespace::Inherit | PidNamespace::New => Ok(()),
    }
}

/// Reads messages until the connection is closed, either by `exec` or because the child has exited.
fn wait_until_executed(socket: &OwnedFd, pid: i32) -> Result<SpawnedProcess, Failure> {
    rustix::net::sockopt::set_socket_timeout(
        socket,
        rustix::net::sockopt::Timeout::Recv,
        Some(SETUP_TIMEOUT),
    )
    .step("set a timeout")?;
    let mut process = SpawnedProcess { pid, terminal_master: None, user: None, warnings: Vec::new() };
    let mut buffer = vec![0; 64 << 10];
    loop {
        let mut fds = Vec::new();
        let length = match scm_rights::receive(socket, &mut buffer, &mut fds) {
            Ok(0) => return Ok(process),
            Ok(length) => length,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                let message = format!("container setup did not finish within {SETUP_TIMEOUT:?}");
                return Err(kill_child(process.pid, Failure::new(message)));
            }
            Err(e) => {
                return Err(kill_child(process.pid, Failure::new(format!("container setup: {e}"))));
            }
        };
        match serde_json::from_slice(&buffer[..length]) {
            Ok(ChildMessage::Warning(text)) => process.warnings.push(text),
            Ok(ChildMessage::TerminalMaster) => process.terminal_master = fds.pop(),
            Ok(ChildMessage::User(user)) => process.user = Some(user),
            // The maps of a namespace can be written only once, so a forged message changes nothing.
            Ok(ChildMessage::MapHostUser { gid }) => {
                let mapped = host_user::map_ids(pid, gid)
                    .and_then(|()| Ok(rustix::net::send(socket, &[0], SendFlags::NOSIGNAL)?));
                mapped
                    .step("map the ID of the host's user")
                    .map_err(|failure| kill_child(process.pid, failure))?;
            }
            // A process that can trace the successor can send messages in its name. Only a child of this
            // process is accepted.
            Ok(ChildMessage::Successor(pid)) if is_child(pid) => process.pid = pid,
            Ok(ChildMessage::Successor(pid)) => {
                let failure = Failure::new(format!("process {pid} is not a child of the shim"));
                return Err(kill_child(process.pid, failure));
            }
            // Only sent by the launchers of a runtime handler.
            Ok(ChildMessage::InnerPid(_)) => {}
            Ok(ChildMessage::Failed(failure)) => return Err(kill_child(process.pid, failure)),
            Err(e) => return Err(kill_child(process.pid, Failure::new(format!("container setup: {e}")))),
        }
    }
}

/// Returns whether a process is a child of this one that is not reaped yet.
pub fn is_child(pid: i32) -> bool {
    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
    let how = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Pid::from_raw(pid)
        .is_some_and(|pid| pid.as_raw_nonzero().get() > 0 && waitid(WaitId::Pid(pid), how).is_ok())
}

/// Kills a child that has not executed its program, and returns `failure`. The shim reaps it like all others
/// whenever it exits, because it may be blocked in the kernel for long.
fn kill_child(pid: i32, failure: Failure) -> Failure {
    if let Some(pid) = rustix::process::Pid::from_raw(pid) {
        // It may have exited already.
        let _gone = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
    failure
}
