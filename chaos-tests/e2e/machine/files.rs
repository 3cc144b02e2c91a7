//! The machine's disk image, and the package that it installs.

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

/// Returns the directory with the files of `image.sh`. They are built once for each version of the script.
pub fn image() -> PathBuf {
    let name = format!("machine-{}-{}", architecture(), digest(include_str!("image.sh")));
    let dir = test_support::cache_dir().join(name);
    if !dir.join("disk.img").exists() {
        debian::installed("mmdebstrap", "mmdebstrap");
        debian::installed("mkfs.ext4", "e2fsprogs");
        debian::installed("ssh-keygen", "openssh-client");
        if architecture() != NATIVE {
            emulate_programs();
        }
        println!("building {}", dir.display());
        run(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&dir));
        std::fs::create_dir(&dir).expect("a directory");
        run(Command::new(test_support::root().join("chaos-tests/e2e/machine/image.sh"))
            .arg(architecture())
            .arg(&dir));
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
pub fn package() -> &'static Path {
    static FILE: OnceLock<PathBuf> = OnceLock::new();
    FILE.get_or_init(|| {
        let dir = std::env::var_os("TRIREME_DIST").map_or_else(build_release, PathBuf::from);
        let entries = std::fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
        let ending = format!("_{}.deb", architecture());
        let mut packages: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
        packages.retain(|path| path.to_string_lossy().ends_with(&ending));
        assert_eq!(packages.len(), 1, "{} must have one file *{ending}", dir.display());
        packages.remove(0)
    })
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
