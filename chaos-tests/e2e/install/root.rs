//! The minimal Debian 12 from which all machines start, and the release files that they install.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use test_support::debian;
use test_support::run;

/// Besides systemd, only the tools of the administrator and of the test.
const PACKAGES: &str = "systemd,iproute2,nftables,procps,curl,openssh-server,kubernetes-client";

/// Lets root log in on all machines, and disables the units that would change the host's kernel or create files.
const SETUP: &str = "
    ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
    cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
    echo \"* $(cat /etc/ssh/ssh_host_ed25519_key.pub)\" >/root/.ssh/known_hosts
    sed -i 's/^UsePAM yes/UsePAM no/' /etc/ssh/sshd_config
    for unit in systemd-sysctl systemd-binfmt systemd-modules-load systemd-random-seed systemd-pstore console-getty; do
        ln -sf /dev/null /etc/systemd/system/$unit.service
    done
    ln -sf /dev/null /etc/systemd/system/timers.target
    : >/etc/resolv.conf
    : >/etc/machine-id
    apt-get clean
    rm -r /var/lib/apt/lists/*
    touch /complete";

/// Returns the root directory. It is created once for each machine and content.
pub fn debian() -> PathBuf {
    let content = BuildHasherDefault::<DefaultHasher>::new().hash_one((PACKAGES, SETUP));
    let root = test_support::cache_dir().join(format!("debian-root-{content:x}"));
    let _lock = test_support::lock_cache("debian-root");
    if !root.join("complete").exists() {
        run(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&root));
        let mut bootstrap = Command::new(debian::installed("debootstrap", "debootstrap"));
        bootstrap.args(["--variant=minbase", &format!("--include={PACKAGES}"), "bookworm"]);
        run(bootstrap.arg(&root).args(debian::mirror()));
        run(Command::new("chroot").arg(&root).args(["sh", "-ec", SETUP]));
    }
    root
}

/// Returns the directory with the release files: `$TRIREME_DIST`, or those of the program of this build.
pub fn release() -> &'static Path {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    DIR.get_or_init(|| std::env::var_os("TRIREME_DIST").map_or_else(package, PathBuf::from))
}

fn package() -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("dist");
    run(Command::new("rm").arg("-rf").arg(&dir));
    std::fs::create_dir_all(&dir).expect("a directory");
    let program = dir.join("program");
    run(Command::new("strip").arg("-o").arg(&program).arg(env!("CARGO_BIN_EXE_trireme")));
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/release/package.sh"));
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    run(script
        .arg(&program)
        .arg(architecture)
        .arg(&dir)
        .env("COMPRESSION", "0")
        .env("SOURCE_DATE_EPOCH", "1"));
    std::fs::remove_file(program).expect("removed");
    dir
}
