//! The disk images of the machines, and the release files that they install.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use test_support::{debian, run};

const NATIVE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Returns Debian's name of the machine's architecture.
pub fn architecture() -> &'static str {
    match std::env::var("TRIREME_ARCH").as_deref() {
        Err(_) => NATIVE,
        Ok("amd64") => "amd64",
        Ok("arm64") => "arm64",
        Ok(other) => panic!("TRIREME_ARCH is {other}: must be amd64 or arm64"),
    }
}

/// Returns the kernel's and QEMU's name of the machine's architecture.
pub fn processor() -> &'static str {
    if architecture() == "arm64" { "aarch64" } else { "x86_64" }
}

/// Returns a part of a file name that changes with `content`.
pub fn digest(content: impl Hash) -> String {
    format!("{:x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(content))
}

/// Returns the directory with the files of `image.sh`.
pub fn image() -> PathBuf {
    build_once("machine", &script("image.sh"), "disk.img")
}

/// Writes the files of a machine of the matrix to `dir`. Spaces separate the `traits`.
pub fn write_disk(dir: &Path, traits: &str) {
    let image = build_once("matrix", &script("matrix/image.sh"), "root");
    let archive = release_file(&format!("-{}.tar.gz", architecture()));
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--pid", "--net", "--fork"]).arg(script("matrix/disk.sh"));
    run(unshare.arg(image).arg(archive).arg(dir).args(traits.split(' ')));
}

fn script(name: &str) -> PathBuf {
    test_support::root().join("chaos-tests/e2e/machine").join(name)
}

/// Returns the directory with the files of a script, which runs once for each of its versions.
fn build_once(kind: &str, script: &Path, last_file: &str) -> PathBuf {
    let text = std::fs::read_to_string(script).expect("a readable script");
    let name = format!("{kind}-{}-{}", architecture(), digest(text));
    let dir = test_support::cache_dir().join(name);
    if !dir.join(last_file).exists() {
        debian::installed("mmdebstrap", "mmdebstrap");
        debian::installed("mkfs.ext4", "e2fsprogs");
        debian::installed("ssh-keygen", "openssh-client");
        if architecture() != NATIVE {
            emulate_programs();
        }
        println!("building {}", dir.display());
        run(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&dir));
        std::fs::create_dir(&dir).expect("a directory");
        run(Command::new(script).arg(architecture()).arg(&dir));
    }
    dir
}

/// Lets this machine run the installation scripts of packages for the other architecture.
fn emulate_programs() {
    let format = format!("qemu-{}", processor());
    debian::installed("arch-test", "arch-test");
    debian::installed(&format!("{format}-static"), "qemu-user-static");
    // systemd registers the format. Machines without it need another program.
    if !Path::new("/proc/sys/fs/binfmt_misc").join(&format).exists() {
        run(Command::new(debian::installed("update-binfmts", "binfmt-support")).args(["--enable", &format]));
    }
}

/// Returns the Debian package.
pub fn package() -> PathBuf {
    release_file(&format!("_{}.deb", architecture()))
}

fn release_file(ending: &str) -> PathBuf {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    let dir = DIR.get_or_init(|| std::env::var_os("TRIREME_DIST").map_or_else(build_release, PathBuf::from));
    let entries = std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.retain(|path| path.to_string_lossy().ends_with(ending));
    assert_eq!(files.len(), 1, "{} must have one file *{ending}", dir.display());
    files.remove(0)
}

fn build_release() -> PathBuf {
    println!("building the release files");
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("the target directory");
    let mut script = Command::new(test_support::root().join("deploy/release/build.sh"));
    for (name, _) in test_support::cargo().get_envs() {
        script.env_remove(name);
    }
    run(script.arg(architecture()).env("CARGO_TARGET_DIR", target));
    target.join("dist")
}
