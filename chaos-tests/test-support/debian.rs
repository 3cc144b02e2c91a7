//! Programs that tests need. Missing ones come from Debian packages.
//!
//! `cargo test` only unpacks packages into the cache. Higher tiers install those that work only at their real paths, such as
//! Python, Chromium and QEMU.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{cache_dir, lock_cache, run};

/// Socket of the sandbox's supervisor, which unpacks packages for tests in a user namespace. There apt cannot change its
/// user, and a thread cannot return to the machine's network.
const UNPACKER: &str = "TRIREME_TEST_UNPACKER";

/// Beginning of the panic of a test whose package cannot be downloaded. `cargo test` reports such a test as left out.
pub const UNAVAILABLE: &str = "needs a Debian mirror, for the package ";
/// Variable with the path of a file that `unpack.sh` creates if it reaches no mirror. Later attempts then fail at once.
pub const NO_MIRROR: &str = "TRIREME_TEST_NO_MIRROR";
/// Last line of `unpack.sh` if the download fails.
const NOT_DOWNLOADED: &str = "The package was not downloaded.";

static MAY_INSTALL: AtomicBool = AtomicBool::new(true);

/// Returns the machine's `program`, or else that of the unpacked `package`. In the sandbox, it is then also on the PATH.
pub fn program(program: &str, package: &str) -> PathBuf {
    on_machine(program).unwrap_or_else(|| {
        unpack(package);
        let path = cache_dir().join("bin").join(program);
        assert!(path.exists(), "package {package} does not contain {program}");
        path
    })
}

/// Returns the absolute `path` if the machine has it, or else its counterpart in the unpacked `package`.
pub fn file(path: &str, package: &str) -> PathBuf {
    if Path::new(path).exists() {
        return path.into();
    }
    let unpacked = unpack(package).join(path.trim_start_matches('/'));
    assert!(unpacked.exists(), "package {package} does not contain {path}");
    unpacked
}

/// Returns a statically linked busybox, which runs in a container without libraries.
pub fn busybox() -> PathBuf {
    let is_static =
        |path: &PathBuf| !Command::new("ldd").arg(path).output().expect("ldd runs").status.success();
    on_machine("busybox").filter(is_static).unwrap_or_else(|| {
        unpack("busybox-static");
        cache_dir().join("bin/busybox")
    })
}

/// Returns a PATH that ends with the unpacked programs.
pub fn search_path() -> OsString {
    let mut directories = machine_path();
    directories.push(cache_dir().join("bin"));
    std::env::join_paths(directories).expect("a cache directory without a colon")
}

/// Returns the URL of the Debian mirror that this machine uses, if it uses one.
pub fn mirror() -> Option<String> {
    let arguments =
        ["indextargets", "--no-release-info", "--format=$(REPO_URI)", "Release: bookworm", "Component: main"];
    let sources = run(Command::new("apt-get").args(arguments));
    sources.lines().find(|url| url.starts_with("http") && url.ends_with("/debian/")).map(str::to_owned)
}

/// Makes [`installed`] and [`installed_file`] panic, also on a machine that has the package.
pub fn forbid_installations() {
    MAY_INSTALL.store(false, Ordering::Relaxed);
}

/// Returns the machine's `program`. Installs `package` if it is missing. Not for the tests of `cargo test`.
pub fn installed(program: &str, package: &str) -> PathBuf {
    find_or_install(package, || on_machine(program))
}

/// Installs `package` unless `path` exists. Not for the tests of `cargo test`.
pub fn installed_file(path: &str, package: &str) -> PathBuf {
    find_or_install(package, || Some(PathBuf::from(path)).filter(|path| path.exists()))
}

/// Returns the directories of the machine's programs. The PATH of other users than root lacks `sbin`.
fn machine_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let unpacked = cache_dir().join("bin");
    let directories = std::env::split_paths(&path).filter(|dir| *dir != unpacked);
    directories.chain(["/usr/sbin".into(), "/sbin".into()]).collect()
}

fn on_machine(program: &str) -> Option<PathBuf> {
    machine_path().into_iter().map(|dir| dir.join(program)).find(|file| file.exists())
}

/// Returns the directory with the files of a package.
fn unpack(package: &str) -> PathBuf {
    let root = cache_dir().join("packages").join(package);
    let is_complete = || root.join(".complete").exists();
    if !is_complete() {
        let _lock = lock_cache("unpack");
        if !is_complete() {
            let output = match std::env::var_os(UNPACKER) {
                Some(socket) => request(Path::new(&socket), package).expect("the supervisor answers"),
                None => {
                    let output = unpack_command(package).output().expect("a shell");
                    String::from_utf8_lossy(&output.stderr).into_owned()
                }
            };
            assert!(!output.contains(NOT_DOWNLOADED), "{UNAVAILABLE}{package}\n{output}");
            assert!(is_complete(), "cannot unpack {package}: {output}");
        }
    }
    root
}

fn unpack_command(package: &str) -> Command {
    let mut command = on_machine_network("sh");
    command.arg(crate::root().join("chaos-tests/test-support/unpack.sh")).arg(cache_dir()).arg(package);
    command
}

/// Opens the socket of [`UNPACKER`] in `dir`, and passes it to the `tests`.
pub(crate) fn listen(dir: &Path, tests: &mut Command) -> io::Result<UnixListener> {
    let path = dir.join("unpack");
    tests.env(UNPACKER, &path);
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}

/// Unpacks the package that each connection names, and answers with the output. The supervisor reaps the script.
pub(crate) fn serve(listener: &UnixListener) {
    let start = |stream: UnixStream| {
        let package = io::read_to_string(&stream)?;
        let output = OwnedFd::from(stream);
        unpack_command(&package).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()
    };
    for stream in listener.incoming() {
        if let Err(error) = stream.and_then(start) {
            eprintln!("Cannot unpack a package: {error}");
        }
    }
}

fn request(socket: &Path, package: &str) -> io::Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all(package.as_bytes())?;
    stream.shutdown(std::net::Shutdown::Write)?;
    io::read_to_string(stream)
}

/// Returns a command that runs in the network namespace of the main thread. The thread of a test may have left it.
fn on_machine_network(program: &str) -> Command {
    let main = format!("/proc/{}/ns/net", std::process::id());
    if std::fs::read_link(&main).ok() == std::fs::read_link("/proc/thread-self/ns/net").ok() {
        return Command::new(program);
    }
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={main}")).arg(program);
    command
}

fn find_or_install(package: &str, find: impl Fn() -> Option<PathBuf>) -> PathBuf {
    assert!(
        MAY_INSTALL.load(Ordering::Relaxed),
        "this test may install {package}: move it to the tier of CI"
    );
    let _lock = lock_cache("install");
    find().unwrap_or_else(|| {
        println!("installing {package}");
        let script = r#"apt-get -o DPkg::Lock::Timeout=300 update -qq
            apt-get -o DPkg::Lock::Timeout=300 install -y -qq --no-install-recommends "$0""#;
        run(on_machine_network("sh").args(["-c", script, package]).env("DEBIAN_FRONTEND", "noninteractive"));
        find().unwrap_or_else(|| panic!("package {package} does not contain the file that the test needs"))
    })
}
