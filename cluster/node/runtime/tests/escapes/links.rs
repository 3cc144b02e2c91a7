//! Files that the machine writes or reads for a container, replaced by links.

use super::*;
use crate::support::*;

/// A container with access to the log directory (such as a log collector) replaces another container's log by a link
/// to a file of the machine. That container's output must not be appended to this file.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_a_link_is_not_written() {
    let f = Fixture::with_busybox("log").await;
    f.sandbox("p").await;
    let victim = f.root.join("crontab");
    std::fs::write(&victim, "untouched").expect("write");
    let logs = f.root.join("logs/ns_pod_uid");
    std::fs::create_dir_all(logs.join("c")).expect("mkdir");
    let mut spec =
        f.spec("attacker", &format!("ln -s {} /logs/c/0.log; ln -s /etc /logs/d", victim.display()));
    spec.mounts = vec![mount(&logs, "/logs")];
    f.run("p", spec).await;
    for (name, expected) in [("c/0.log", "open the log file"), ("d/escaped.log", "open the log file")] {
        let mut spec = f.spec("c", "echo '* * * * * root /payload'");
        spec.log_path = logs.join(name);
        let id = f.runtime().create_container("p", spec).await.expect("create");
        let error = f.runtime().start_container(&id).await.expect_err("the log is a link").to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(bytes(&victim), b"untouched");
    assert!(!Path::new("/etc/escaped.log").exists());
}
