//! `trireme local up --foreground` outside of a container. `chaos-tests/container` tests the image.

use rustix::process::{Pid, Signal, kill_process};
use test_support::wait;

use crate::cluster::support::local::Cluster;

pub fn all() {
    let cluster = Cluster::up_with(&["--servers=1", "--nodes=0"]);
    let log = cluster.scratch("output");
    let output = std::fs::File::create(&log).expect("a file");
    let mut up = cluster.command(&["up", "--foreground"]).stdout(output).spawn().expect("the program runs");
    let wait_for = |line: &str| {
        wait::until(line, || {
            wait::check(std::fs::read_to_string(&log).expect("a file"), |text| text.contains(line))
        });
    };
    wait_for("Trireme is ready.");
    cluster.kill("server-1");
    wait_for("Restarted server-1.");
    kill_process(Pid::from_child(&up), Signal::TERM).expect("the process runs");
    wait_for("The cluster has stopped.");
    assert!(up.wait().expect("an exit status").success());
    assert!(!cluster.netns("switch").exists());
}
