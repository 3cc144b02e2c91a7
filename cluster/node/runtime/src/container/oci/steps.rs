//! Work of launchers: gVisor's sandbox, a container, an additional process in a container.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use serde_json::Value;

use super::config::{self, Bind, Bundle};
use super::{Launcher, OciRuntime};
use crate::container::identity::{self, Identity};
use crate::container::mount::{PATH_FLAGS, attach, stop_propagation};
use crate::container::mounts::rootfs::{self, SharedMounts};
use crate::container::mounts::volumes::Volume;
use crate::container::mounts::{declared_volumes, devices, image_volumes};
use crate::container::parent_channel::ParentChannel;
use crate::container::{Failure, Io, Launch, PodSandbox, Step, program};
use crate::spec::Propagation;
use crate::status::ContainerUser;
use crate::sys::{self, SingleThread, scm_rights};

/// Files in the working directory of a launcher.
const CONFIG: &str = "config.json";
const PROCESS: &str = "process.json";
const PID: &str = "pid";
const INNER_PID: &str = "inner-pid";
const CONSOLE: &str = "console.sock";
/// Output of `runsc wait`, in the container's directory.
const EXIT: &str = "exit.json";
/// Directory of the mount points of volumes, in the container's directory.
const STAGING: &str = "s";
/// OOM score of gVisor's sandbox while it has no containers. runsc then gives it the lowest score of these.
const SANDBOX_OOM_SCORE_ADJ: i32 = -998;

/// Starts gVisor's sandbox, whose first container is `pause`. The launcher reports the sandbox process.
pub fn launch_sandbox(sandbox: &PodSandbox, oci: &OciRuntime) -> Result<Launcher, Failure> {
    Launcher::fork(sandbox, oci, SANDBOX_OOM_SCORE_ADJ, |parent| {
        leave_host_mounts(sandbox.thread)?;
        let dir = oci.dir.join("pause");
        enter_dir(&dir, parent)?;
        let program = Path::new("rootfs/pause");
        std::fs::create_dir_all("rootfs")
            .and_then(|()| std::fs::write(program, crate::image::TOOLS))
            .and_then(|()| std::fs::set_permissions(program, std::fs::Permissions::from_mode(0o755)))
            .step("write the pause program")?;
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        write_json(CONFIG, &config::sandbox(oci, &dir.join("rootfs"), &hostname))?;
        create_and_start(oci, &dir, &oci.sandbox_id(), false, parent)
    })
}

/// Starts a container. `pid_namespace_of` is a process whose PID namespace it joins. The launcher reports its first
/// process, or with gVisor a process that exits with it.
pub fn launch_container(
    sandbox: &PodSandbox,
    oci: &OciRuntime,
    launch: &Launch,
    pid_namespace_of: Option<i32>,
    io: Io,
) -> Result<Launcher, Failure> {
    if !oci.is_gvisor() && launch.oci_seccomp.is_none() && !launch.filter.is_empty() {
        return Err(Failure::new(
            "the seccomp profile is from an agent without runtime handlers: upgrade the agent",
        ));
    }
    Launcher::fork(sandbox, oci, launch.oom_score_adj, |parent| {
        install_streams(io, launch.stdin)?;
        let dir = container_dir(sandbox, launch);
        let (identity, binds) = mount_files(sandbox, launch, &dir, parent)?;
        enter_dir(&dir, parent)?;
        let bundle = Bundle {
            rootfs: dir.join("m"),
            process: describe_process(oci, launch, &identity, &launch.args, &[])?,
            binds,
            devices: if oci.is_gvisor() { Vec::new() } else { devices::list(launch)? },
            pid_namespace_of,
            shows_all_cgroups: sandbox.shows_all_cgroups(launch),
        };
        write_json(CONFIG, &config::container(oci, launch, &bundle))?;
        let Identity { uid, gid, groups, .. } = identity;
        parent.send_user(ContainerUser { uid, gid, groups });
        let pid = create_and_start(oci, &dir, &launch.id, launch.tty, parent)?;
        if oci.is_gvisor() {
            spawn_waiter(oci, &dir, &launch.id).step("wait for the container")
        } else {
            Ok(pid)
        }
    })
}

/// Starts an additional process in a container, as the user of its first process.
pub fn launch_exec(
    sandbox: &PodSandbox,
    oci: &OciRuntime,
    launch: &Launch,
    args: &[String],
    env: &[(String, String)],
    io: Io,
) -> Result<Launcher, Failure> {
    Launcher::fork(sandbox, oci, launch.oom_score_adj, |parent| {
        install_streams(io, true)?;
        let bundle = container_dir(sandbox, launch);
        let identity = config::identity(&read_json(&bundle.join(CONFIG))?);
        let identity = identity.ok_or_else(|| Failure::new(format!("{CONFIG} has no user")))?;
        let dir = bundle.join(format!("exec-{}", std::process::id()));
        enter_dir(&dir, parent)?;
        write_json(PROCESS, &describe_process(oci, launch, &identity, args, env)?)?;
        let started = exec(oci, &dir, launch, parent);
        if let Err(e) = std::fs::remove_dir_all(&dir) {
            parent.warn(format!("remove {}: {e}", dir.display()));
        }
        started
    })
}

/// Returns the exit code of a container of gVisor; `None` if its sandbox has ended first.
pub fn gvisor_exit_code(sandbox: &PodSandbox, launch: &Launch) -> Option<i32> {
    let exit = read_json(&container_dir(sandbox, launch).join(EXIT)).ok()?;
    exit["exitStatus"].as_i64()?.try_into().ok()
}

fn container_dir(sandbox: &PodSandbox, launch: &Launch) -> PathBuf {
    sandbox.root.join("containers").join(&launch.dir)
}

/// Installs the streams that the commands pass on to the new process.
fn install_streams(io: Io, has_input: bool) -> Result<(), Failure> {
    let Io::Streams([stdin, stdout, stderr]) = io else { return Ok(()) };
    // Not the machine's `/dev/null`, whose file mode the container could change.
    let stdin = if has_input { stdin } else { io::pipe().step("standard input")?.0.into() };
    rustix::stdio::dup2_stdin(stdin).step("standard input")?;
    rustix::stdio::dup2_stdout(stdout).step("standard output")?;
    rustix::stdio::dup2_stderr(stderr).step("standard error")
}

/// Creates and enters the launcher's working directory, and closes the shim's descriptors: copies of them would keep
/// the streams of other containers open.
fn enter_dir(dir: &Path, parent: &ParentChannel) -> Result<(), Failure> {
    parent.close_other_descriptors().step("close descriptors")?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    std::fs::create_dir_all(dir).and_then(|()| std::env::set_current_dir(dir)).step(dir.display())
}

/// Enters a new mount namespace, so that no mount of the launcher or the handler appears on the machine.
fn leave_host_mounts(thread: SingleThread) -> Result<(), Failure> {
    sys::unshare(thread, libc::CLONE_NEWNS).step("create a mount namespace")?;
    stop_propagation().step("stop the propagation of mounts")
}

/// Mounts the root file system and the volumes below `dir`, in a new mount namespace, and looks up the user. The
/// handler gets only sources that the pod cannot redirect.
fn mount_files(
    sandbox: &PodSandbox,
    launch: &Launch,
    dir: &Path,
    parent: &ParentChannel,
) -> Result<(Identity, Vec<Bind>), Failure> {
    let shared = SharedMounts::clone_from(&sandbox.host_mounts, sandbox.shm.as_ref(), None);
    let shm = shared.step("clone the pod's shared mounts")?.take_shm(launch)?;
    leave_host_mounts(sandbox.thread)?;
    let mut volumes: Vec<Volume> =
        shm.into_iter().map(|tree| Volume { tree, target: "/dev/shm".into(), is_dir: true }).collect();
    for mount in &launch.mounts {
        volumes.push(Volume::prepare(mount, None, launch.bind_attrs())?);
    }
    let open = |path: &Path| rustix::fs::open(path, PATH_FLAGS | OFlags::DIRECTORY, Mode::empty());
    let root = open(&sandbox.root).step(format_args!("open {}", sandbox.root.display()))?;
    let rootfs = rootfs::mount_image(&root, launch, None, parent)?;
    volumes.extend(image_volumes::collect(launch)?);
    volumes.extend(declared_volumes::collect(&rootfs, launch)?);
    volumes.sort_by_key(|volume| volume.target.components().count());
    let dir_fd = open(dir).step(format_args!("open {}", dir.display()))?;
    let mut binds = Vec::new();
    for (number, volume) in volumes.iter().enumerate() {
        let name = Path::new(STAGING).join(number.to_string());
        let flags = stage(&dir_fd, &name, volume)
            .step(format_args!("error mounting to rootfs at {:?}", volume.target.display()))?;
        let mount = launch.mounts.iter().find(|mount| mount.container_path == volume.target);
        let is_slave = mount.is_some_and(|mount| mount.propagation == Propagation::HostToContainer);
        binds.push(Bind { source: dir.join(name), target: volume.target.clone(), flags, is_slave });
    }
    Ok((identity::resolve_below(&rootfs, &launch.image_user, &launch.user)?, binds))
}

/// Attaches a volume at `name` below `dir`, and returns its mount flags.
fn stage(dir: &OwnedFd, name: &Path, volume: &Volume) -> io::Result<StatVfsMountFlags> {
    let target =
        if volume.is_dir { sys::make_dir_in_root(dir, name)? } else { sys::make_file_in_root(dir, name)? };
    attach(&volume.tree, target)?;
    Ok(rustix::fs::fstatvfs(&volume.tree)?.f_flag)
}

fn describe_process(
    oci: &OciRuntime,
    launch: &Launch,
    identity: &Identity,
    args: &[String],
    more_env: &[(String, String)],
) -> Result<Value, Failure> {
    // The launcher's own score: the requested one, unless this machine does not permit it.
    let oom_score_adj = read_number(Path::new("/proc/self/oom_score_adj"))?;
    let env = program::environment(launch, identity, more_env);
    Ok(config::process(oci, launch, identity, args, &env, oom_score_adj))
}

/// Creates and starts the container of the bundle in `dir`; returns the PID that the handler reports.
fn create_and_start(
    oci: &OciRuntime,
    dir: &Path,
    id: &str,
    tty: bool,
    parent: &ParentChannel,
) -> Result<i32, Failure> {
    let pid = run_detached(oci, dir, &["create", "--bundle", &dir.to_string_lossy()], id, tty, parent)?;
    oci.run(dir, &["start", id])?;
    Ok(pid)
}

fn exec(oci: &OciRuntime, dir: &Path, launch: &Launch, parent: &ParentChannel) -> Result<i32, Failure> {
    // Relative paths: runsc drops all arguments that contain "detach".
    let mut args = vec!["exec", "--detach", "--process", PROCESS];
    if oci.is_gvisor() {
        args.extend(["--internal-pid-file", INNER_PID]);
    }
    let pid = run_detached(oci, dir, &args, &launch.id, launch.tty, parent)?;
    if oci.is_gvisor() {
        parent.send_inner_pid(read_number(&dir.join(INNER_PID))?);
    }
    Ok(pid)
}

/// Runs a command that leaves a process behind, and returns the PID of that. Sends its terminal to the shim.
fn run_detached(
    oci: &OciRuntime,
    dir: &Path,
    command: &[&str],
    id: &str,
    tty: bool,
    parent: &ParentChannel,
) -> Result<i32, Failure> {
    // The socket's real path may exceed the 108 bytes of a socket address.
    let [pid_file, socket] = [PID, CONSOLE].map(|name| format!("/proc/{}/cwd/{name}", std::process::id()));
    let mut args = [command, &["--pid-file", &pid_file]].concat();
    let console = tty.then(|| UnixListener::bind(CONSOLE)).transpose().step("create the console socket")?;
    if tty {
        args.extend(["--console-socket", &socket]);
    }
    args.push(id);
    oci.run(dir, &args)?;
    if let Some(listener) = console {
        parent.send_terminal_master(&receive_terminal(&listener).step("receive the terminal")?);
    }
    read_number(&dir.join(PID))
}

/// Returns the master of a terminal, which a finished command has sent.
fn receive_terminal(listener: &UnixListener) -> io::Result<OwnedFd> {
    listener.set_nonblocking(true)?;
    let (connection, _) = listener.accept()?;
    let mut fds = Vec::new();
    scm_rights::receive(&connection, &mut [0; 4096], &mut fds)?;
    fds.pop().ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Starts the process that stands in for a container of gVisor; returns its PID.
fn spawn_waiter(oci: &OciRuntime, dir: &Path, id: &str) -> io::Result<i32> {
    // The launcher's mount namespace has copies of all mounts of the machine, which must not stay busy.
    sys::setns(File::open(format!("/proc/{}/ns/mnt", oci.shim_pid))?, libc::CLONE_NEWNS)?;
    let mut command = oci.command();
    command
        .args(["wait", id])
        .stdin(Stdio::null())
        .stdout(File::create(dir.join(EXIT))?)
        .stderr(Stdio::null());
    Ok(command.spawn()?.id() as i32)
}

fn write_json(name: &str, value: &Value) -> Result<(), Failure> {
    std::fs::write(name, value.to_string()).step(format_args!("write {name}"))
}

fn read_json(path: &Path) -> Result<Value, Failure> {
    let value: io::Result<Value> = std::fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    value.step(format_args!("read {}", path.display()))
}

fn read_number(path: &Path) -> Result<i32, Failure> {
    let number = std::fs::read_to_string(path).and_then(|text| text.trim().parse().map_err(io::Error::other));
    number.step(format_args!("read {}", path.display()))
}
