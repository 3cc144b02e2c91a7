//! A named cluster from its creation to its deletion, with a kubeconfig of the test.

use std::os::unix::fs::{MetadataExt, chown};
use std::process::Command;

use crate::cluster::support::local::{Cluster, program, text};
use crate::cluster::support::tools;

const FOREIGN: &str = "current-context: work\ncontexts: [{name: work, context: {cluster: work, user: work}}]";
const NOBODY: u32 = 65_534;

pub fn all() {
    let cluster = Cluster::up_with(&["--servers=1"]);
    let home = tempfile::tempdir_in("/tmp").expect("a directory");
    let config = home.path().join("config");
    std::fs::write(&config, FOREIGN).expect("a file");
    // Only root can play the part of sudo.
    let has_sudo = std::fs::metadata("/").expect("a directory").uid() == 0
        && [home.path(), config.as_path()].iter().all(|path| chown(path, Some(NOBODY), Some(NOBODY)).is_ok());
    let owner = std::fs::metadata(&config).expect("a file").uid();
    let run = |mut command: Command, line: &str, succeeds: bool| {
        command.args(line.replace("NAME", &cluster.id()).split(' '));
        command.env("KUBECONFIG", &config).env("XDG_DATA_HOME", cluster.scratch("data"));
        if has_sudo {
            command.envs(["SUDO_UID", "SUDO_GID"].map(|name| (name, NOBODY.to_string())));
        }
        let output = command.output().expect("the program runs");
        assert_eq!(output.status.success(), succeeds, "{line}: {}", text(&output));
        text(&output)
    };
    let nodes = || {
        let mut kubectl = Command::new(tools::kubectl());
        kubectl.arg("--cache-dir").arg(cluster.scratch("cache"));
        run(kubectl, "get nodes -o name", true)
    };
    run(cluster.command(&["up"]), "--nodes=2", true);
    assert_eq!(std::fs::read_to_string(&config).expect("a file"), FOREIGN, "it has no name yet");
    let admin = cluster.host_dir("admin.kubeconfig");
    let mut status = program();
    status.arg("status").env("KUBECONFIG", &admin).env_remove("SUDO_UID");
    let shown = text(&status.output().expect("the program runs"));
    assert!(shown.contains(&format!("KUBECONFIG={}", admin.display())), "{shown}");
    let shown = run(cluster.command(&["up"]), "--name NAME", true);
    assert!(shown.contains("    trireme console\n"), "{shown}");
    assert!(run(program(), "local list", true).contains(&cluster.id()));
    run(program(), "admin member list", true);
    run(program(), "admin member list --name NAME", true);
    std::fs::create_dir_all(cluster.host_dir("node-2").join("local-volumes/data")).expect("a directory");
    assert!(run(program(), "local up --name NAME --nodes=1", false).contains("--delete-volumes"));
    run(program(), "local up --name NAME --nodes=1 --delete-volumes", true);
    assert!(!nodes().contains("node-2") && !cluster.host_dir("node-2").exists());
    run(program(), "local up --name NAME --nodes=2", true);
    assert!(nodes().contains("node-2"));
    run(program(), "local down --name NAME --purge --grace-period=0", true);
    let left = std::fs::read_to_string(&config).expect("a file");
    assert!(
        left.contains("name: work") && !left.contains("current-context: work") && !left.contains("trireme"),
        "{left}"
    );
    assert_eq!(std::fs::metadata(&config).expect("a file").uid(), owner);
}
