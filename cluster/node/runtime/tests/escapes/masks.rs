//! Files that the runtime masks or writes by name, in directories controlled by the attacker.

use super::*;
use crate::support::*;
use runtime::ExecSpec;

const PATTERN: &str = "/proc/sys/kernel/core_pattern";

/// Returns a volume for `/dev` in which the names that the runtime uses are links to other files.
fn false_dev(f: &Fixture) -> PathBuf {
    let dir = f.root.join("dev");
    std::fs::create_dir_all(&dir).expect("mkdir");
    for (name, target) in [
        ("null", PATTERN),
        ("console", PATTERN),
        ("pts", "/proc/self/fd"),
        ("ptmx", PATTERN),
        ("shm", "/proc/sys"),
    ] {
        std::os::unix::fs::symlink(target, dir.join(name)).expect("symlink");
    }
    dir
}

/// Writes to all files that could have become access to the machine's settings.
const WRITE: &str = "
    for file in /proc/kcore /proc/keys /proc/timer_list /proc/sysrq-trigger /dev/null /dev/console /dev/shm/kernel/core_pattern; do
        (echo '|/tmp/payload' > $file) 2>/tmp/errors
    done
    cat /proc/kcore /proc/keys /proc/timer_list 2>/tmp/errors | head -c 100
    echo done";

/// CVE-2025-31133: files are masked with `/dev/null`, which the attacker has replaced by a link to a setting of the
/// machine.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_31133_dev_null_replaced_by_a_link() {
    let f = Fixture::with_busybox("mask").await;
    f.sandbox("p").await;
    let before = bytes(PATTERN);
    let mut spec = f.spec("c", WRITE);
    spec.mounts = vec![mount(false_dev(&f), "/dev")];
    let (text, _) = f.run("p", spec).await;
    assert_eq!(text, "done\n", "masked files are empty");
    assert_eq!(bytes(PATTERN), before);
}

/// CVE-2025-52565: the terminal is mounted at `/dev/console` by names that the container can exchange. A masked file,
/// or a setting of the machine, thereby becomes accessible to the container.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_52565_dev_console_replaced_by_a_link() {
    let f = Fixture::with_busybox("console").await;
    f.sandbox("p").await;
    let before = bytes(PATTERN);
    let mut spec = f.spec("c", &format!("tty -s && echo terminal; {WRITE}; sleep 1000"));
    spec.tty = true;
    spec.mounts = vec![mount(false_dev(&f), "/dev")];
    let log = spec.log_path.clone();
    let id = f.start("p", spec).await;
    wait_for(|| log_text(&log).contains("done")).await;
    let text = log_text(&log).replace('\r', "");
    assert!(text.starts_with("terminal\n") && text.ends_with("done\n"), "{text}");
    assert_eq!(bytes(PATTERN), before);
    // A further terminal is opened where the container has placed another file.
    let wanted = ExecSpec { cmd: vec!["true".into()], tty: true, ..ExecSpec::default() };
    let error = f.runtime().exec(&id, wanted).await.err().expect("it is not a terminal").to_string();
    assert!(error.contains("open a terminal"), "{error}");
}

/// CVE-2025-52881: the runtime's writes to `/proc` (labels, limits) are redirected to files chosen by the attacker,
/// because `/proc`, or a part of it, is a volume.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_52881_fake_proc() {
    let f = Fixture::with_busybox("proc").await;
    f.sandbox("p").await;
    let dir = f.root.join("proc");
    std::fs::create_dir_all(dir.join("self/attr")).expect("mkdir");
    std::os::unix::fs::symlink(PATTERN, dir.join("self/attr/exec")).expect("symlink");
    std::os::unix::fs::symlink(PATTERN, dir.join("self/oom_score_adj")).expect("symlink");
    let before = bytes(PATTERN);
    for target in ["/proc", "/proc/self/attr", "/proc/sys", "/proc/1", "/proc/../proc/self"] {
        let mut spec = f.spec("c", "true");
        spec.mounts = vec![mount(&dir, target)];
        let id = f.runtime().create_container("p", spec).await.expect("create");
        let error = f.runtime().start_container(&id).await.expect_err(target).to_string();
        assert!(error.contains("nothing can be mounted inside /proc"), "{error}");
    }
    assert_eq!(bytes(PATTERN), before);
}
