//! Steps of a forked child until it executes its program. Their order matters; comments give the reasons.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use super::identity::{self, Identity};
use super::mount::{enter_root, stop_propagation};
use super::mounts::rootfs::{self, DevFiles, PreparedMounts, SharedMounts};
use super::mounts::{declared_volumes, devices, image_volumes, restrict};
use super::parent_channel::ParentChannel;
use super::pid_namespace::SharedPidNamespace;
use super::single_user::{self, SingleUser};
use super::{Failure, Launch, PodSandbox, Step, apparmor, hooks, program};
use crate::status::ContainerUser;
use crate::sys;
use crate::sys::id_map::{IdMap, is_rootless_node};

/// Standard streams of a new process.
pub enum Io {
    /// Input, output, error.
    Streams([OwnedFd; 3]),
    /// A new terminal, whose master is returned.
    Terminal,
}

/// Namespaces and program of an additional process in a running container.
pub struct ExecTarget<'a> {
    /// The container's mount namespace.
    pub mount_namespace: OwnedFd,
    /// The container's cgroup namespace.
    pub cgroup_namespace: Option<OwnedFd>,
    /// The container's own user namespace, on a node without root.
    pub user_namespace: Option<std::fs::File>,
    /// Program and arguments.
    pub args: &'a [String],
    /// Environment variables in addition to the container's.
    pub env: &'a [(String, String)],
}

/// Sets up a container's first process, in a shared PID namespace if there is one, and executes its program.
pub fn run_container(
    sandbox: &PodSandbox,
    launch: &Launch,
    pid_namespace: Option<&SharedPidNamespace>,
    io: Io,
    parent: &ParentChannel,
) -> Result<Infallible, Failure> {
    reset_process_state(parent, launch.oom_score_adj)?;
    join_keyring(launch, parent)?;
    let single_user = SingleUser::prepare().step("open /proc/self")?;
    let dev = enter_new_root(sandbox, launch, pid_namespace, parent)?;
    let terminal = install_streams(io, || Ok(dev.terminals), parent)?;
    if let (Some(slave), Some(console)) = (&terminal, &dev.console) {
        devices::bind_console(slave, console).step("bind /dev/console")?;
    }
    if terminal.is_none() && !launch.stdin {
        // The container's own `/dev/null`: by changing the file mode of the machine's, it could make that
        // unusable for everyone.
        rustix::stdio::dup2_stdin(&dev.empty_input).step("standard input")?;
    }
    create_working_dir(&launch.cwd)?;
    restrict::restrict(launch, &dev.null)?;
    let identity = identity::resolve(&launch.image_user, &launch.user)?;
    let Identity { uid, gid, groups, .. } = identity.clone();
    parent.send_user(ContainerUser { uid, gid, groups });
    let user_namespace = sandbox.user_namespace.as_ref();
    identity.chown_streams(user_namespace).step("change the owner of the standard streams")?;
    identity::set_rlimits(&launch.rlimits, parent)?;
    if let Some(user_namespace) = user_namespace {
        user_namespace.join().step("join the user namespace")?;
        // In a mount namespace owned by the pod's user namespace, existing mounts cannot be removed or made
        // writable.
        sys::unshare(sandbox.thread, libc::CLONE_NEWNS | libc::CLONE_NEWCGROUP)
            .step("create a mount namespace owned by the user namespace")?;
    }
    if let Some(single_user) = single_user {
        single_user
            .assume(sandbox.thread, &identity)
            .step("create a user namespace for the container's user")?;
    }
    if identity.is_host_user {
        parent.enter_host_user_namespace(identity.gid).step("create a user namespace for the host's user")?;
    }
    exec_program(launch, &identity, &launch.args, &[], parent)
}

/// Sets up an additional process in a running container, and executes its program.
pub fn run_exec(
    sandbox: &PodSandbox,
    launch: &Launch,
    target: &ExecTarget<'_>,
    io: Io,
    parent: &ParentChannel,
) -> Result<Infallible, Failure> {
    reset_process_state(parent, launch.oom_score_adj)?;
    join_keyring(launch, parent)?;
    apparmor::change_at_exec(launch.apparmor.as_deref())?;
    request_label(launch, "exec")?;
    if let Some(namespace) = &target.cgroup_namespace {
        sys::setns(namespace, libc::CLONE_NEWCGROUP).step("join the cgroup namespace")?;
    }
    sys::setns(&target.mount_namespace, libc::CLONE_NEWNS).step("join the mount namespace")?;
    install_streams(io, devices::open_terminals, parent)?;
    let identity = identity::resolve(&launch.image_user, &launch.user)?;
    // A container of another user may have created a namespace itself.
    let nested =
        target.user_namespace.as_ref().filter(|_| identity.is_host_user || IdMap::of_node().has_one_user());
    let user_namespace = sandbox.user_namespace.as_ref();
    identity.chown_streams(user_namespace).step("change the owner of the standard streams")?;
    identity::set_rlimits(&launch.rlimits, parent)?;
    if let Some(user_namespace) = user_namespace {
        user_namespace.join().step("join the user namespace")?;
    }
    if let Some(namespace) = nested {
        sys::setns(namespace, libc::CLONE_NEWUSER).step("join the container's user namespace")?;
    }
    exec_program(launch, &identity, target.args, target.env, parent)
}

/// Resets signal handling, session and umask to those of a new program, and sets the OOM score.
pub fn reset_process_state(parent: &ParentChannel, oom_score_adj: i32) -> Result<(), Failure> {
    rustix::process::setsid().step("start a session")?;
    // SAFETY: resets dispositions and the mask to their defaults; no handler of ours remains.
    unsafe {
        for signal in 1..=64 {
            libc::signal(signal, libc::SIG_DFL);
        }
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut());
        // The setting of an agent that disables transparent huge pages is inherited; enable them again.
        // Queried first, because a sandbox around this machine may support only the query.
        if libc::prctl(libc::PR_GET_THP_DISABLE, 0, 0, 0, 0) == 1 {
            sys::check(libc::prctl(libc::PR_SET_THP_DISABLE, 0, 0, 0, 0)).step("allow huge pages")?;
        }
    }
    rustix::process::umask(Mode::empty());
    // Before the root directory changes, because this must be the machine's `/proc`. A value below the shim's
    // own requires CAP_SYS_RESOURCE, which may be missing if the machine is itself a container.
    if let Err(e) = sys::write_control(Path::new("/proc/self/oom_score_adj"), &oom_score_adj.to_string()) {
        match e.raw_os_error() {
            Some(libc::EACCES | libc::EPERM) => parent.warn(format!("oom_score_adj {oom_score_adj}: {e}")),
            _ => return Err(e).step("set oom_score_adj"),
        }
    }
    Ok(())
}

/// Requests the container's SELinux label for the next program (`exec`) or for new keyrings (`keycreate`). Must be
/// called while `/proc` is the machine's.
fn request_label(launch: &Launch, attribute: &str) -> Result<(), Failure> {
    let Some(label) = launch.process_label() else { return Ok(()) };
    sys::write_control(&Path::new("/proc/self/attr").join(attribute), label)
        .step(format_args!("request the SELinux label {label} for {attribute}"))
}

/// Replaces the agent's session keyring with that of the container.
fn join_keyring(launch: &Launch, parent: &ParentChannel) -> Result<(), Failure> {
    request_label(launch, "keycreate")?;
    // Other users than root have a quota of 200 keys, so their containers share one keyring.
    let name = if is_rootless_node() { "containers" } else { launch.id.as_str() };
    match sys::join_session_keyring(&format!("_ses.{name}")) {
        // The kernel has no keyrings, or a sandbox around this machine forbids them, also for the container.
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => {
            parent.warn(format!("session keyring: {e}"));
            Ok(())
        }
        other => other.step("join the session keyring"),
    }
}

/// Creates the container's mount namespace and enters it.
fn enter_new_root(
    sandbox: &PodSandbox,
    launch: &Launch,
    pid_namespace: Option<&SharedPidNamespace>,
    parent: &ParentChannel,
) -> Result<DevFiles, Failure> {
    // First, because this temporarily enters other mount namespaces.
    let shared = SharedMounts::clone_from(&sandbox.host_mounts, sandbox.shm.as_ref(), pid_namespace)
        .step("clone the pod's shared mounts")?;
    sys::unshare(sandbox.thread, libc::CLONE_NEWNS).step("create a mount namespace")?;
    if !sandbox.shows_all_cgroups(launch)
        && let Err(e) = sys::unshare(sandbox.thread, libc::CLONE_NEWCGROUP)
    {
        parent.warn(format!("cgroup namespace: {e}"));
    }
    // Opened while paths are resolved as in the agent, which may run in a chroot.
    let own = std::fs::File::open("/proc/self/ns/mnt").step("open the new mount namespace")?;
    let root =
        rustix::fs::open(&sandbox.root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .step(format_args!("open {}", sandbox.root.display()))?;
    let user_namespace = sandbox.user_namespace.as_ref();
    let mut prepared = PreparedMounts::collect(launch, user_namespace, shared)?;
    // The root of a chroot is not a mount point: joining the current mount namespace resets the root
    // directory to the real one.
    sys::setns(&own, libc::CLONE_NEWNS).step("reset the root directory")?;
    stop_propagation().step("stop the propagation of mounts")?;
    let rootfs = rootfs::mount_image(&root, launch, user_namespace, parent)?;
    let bundle = hooks::write_bundle(&rootfs, launch).step("describe the container for its hooks")?;
    prepared.add(image_volumes::collect(launch)?);
    if let Some(user_namespace) = user_namespace {
        user_namespace.create_files_as_root().step("set the file system user to the pod's root")?;
    }
    prepared.add(declared_volumes::collect(&rootfs, launch)?);
    let dev = rootfs::populate(&rootfs, launch, prepared, sandbox, parent)?;
    bundle.map_or(Ok(()), |bundle| hooks::run(&bundle, launch))?;
    // After the hooks, which may have to mount file systems.
    apparmor::change_at_exec(launch.apparmor.as_deref())?;
    request_label(launch, "exec")?;
    enter_root(&rootfs).step("pivot_root")?;
    Ok(dev)
}

/// Installs the standard streams; returns the terminal's slave if there is one.
fn install_streams(
    io: Io,
    terminals: impl FnOnce() -> io::Result<OwnedFd>,
    parent: &ParentChannel,
) -> Result<Option<OwnedFd>, Failure> {
    match io {
        Io::Streams([stdin, stdout, stderr]) => {
            rustix::stdio::dup2_stdin(&stdin).step("standard input")?;
            rustix::stdio::dup2_stdout(&stdout).step("standard output")?;
            rustix::stdio::dup2_stderr(&stderr).step("standard error")?;
            Ok(None)
        }
        Io::Terminal => {
            let slave = terminals()
                .and_then(|terminals| devices::open_terminal(&terminals, parent))
                .step("open a terminal")?;
            if !parent.is_outside_pid_namespace() {
                rustix::process::ioctl_tiocsctty(&slave).step("make it the controlling terminal")?;
            }
            rustix::stdio::dup2_stdin(&slave).step("standard input")?;
            rustix::stdio::dup2_stdout(&slave).step("standard output")?;
            rustix::stdio::dup2_stderr(&slave).step("standard error")?;
            Ok(Some(slave))
        }
    }
}

/// Final steps of the first process and of additional ones. Does not return, because it closes descriptors
/// that its callers own.
fn exec_program(
    launch: &Launch,
    identity: &Identity,
    args: &[String],
    more_env: &[(String, String)],
    parent: &ParentChannel,
) -> ! {
    // Before any path chosen by the container is resolved, so that none can lead to a descriptor of the
    // machine.
    let closed = parent.close_other_descriptors().step("close descriptors");
    let Err(failure) =
        closed.and_then(|()| drop_privileges_and_exec(launch, identity, args, more_env, parent));
    parent.fail(failure)
}

/// Sets working directory, identity and privileges, and executes the program.
fn drop_privileges_and_exec(
    launch: &Launch,
    identity: &Identity,
    args: &[String],
    more_env: &[(String, String)],
    parent: &ParentChannel,
) -> Result<Infallible, Failure> {
    enter_working_dir(&launch.cwd)?;
    let env = program::environment(launch, identity, more_env);
    rustix::process::umask(Mode::from_raw_mode(0o022));
    // Before the container's own filter, whose errors then take precedence.
    let capabilities = single_user::ignore_other_users(launch, identity, &env, parent);
    if launch.no_new_privs {
        rustix::thread::set_no_new_privs(true).step("set no_new_privs")?;
    } else {
        // Installing a filter requires no_new_privs or CAP_SYS_ADMIN, which is dropped next.
        launch.filter.install().step("install the seccomp filter")?;
    }
    identity::drop_privileges(identity, capabilities)?;
    parent.enter_pid_namespace().step("enter the PID namespace")?;
    if launch.tty && parent.is_outside_pid_namespace() {
        // Only now does the process exist that leads the session.
        rustix::process::ioctl_tiocsctty(rustix::stdio::stdin()).step("make it the controlling terminal")?;
    }
    // After the change of user, which clears it. With this signal, a container never outlives its shim.
    // A change of the SELinux label clears it, too: then the agent kills the cgroup of a shim that has exited.
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
        .step("set the parent death signal")?;
    if launch.no_new_privs {
        launch.filter.install().step("install the seccomp filter")?;
    }
    Err(program::execute(args, &env))
}

fn create_working_dir(cwd: &str) -> Result<(), Failure> {
    if cwd.is_empty() {
        return Ok(());
    }
    open_root()
        .and_then(|root| sys::make_dir_in_root(&root, Path::new(cwd)))
        .map(drop)
        .step(format_args!("mkdir {cwd:?}"))
}

fn open_root() -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open("/", flags, Mode::empty())?)
}

/// Resolves the path like all paths of a container, not through the links of `/proc/self`.
fn enter_working_dir(cwd: &str) -> Result<(), Failure> {
    let path = if cwd.is_empty() { "/" } else { cwd };
    open_root()
        .and_then(|root| sys::open_in_root(&root, Path::new(path), OFlags::PATH | OFlags::DIRECTORY))
        .and_then(|dir| Ok(rustix::process::fchdir(&dir)?))
        .step(format_args!("chdir to cwd ({path:?})"))
}
