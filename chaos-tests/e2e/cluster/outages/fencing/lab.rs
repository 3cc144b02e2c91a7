//! A cluster of three servers and four nodes, whose daemons can be restarted while others are unreachable.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use faults::LocalCluster;
use faults::local_cluster::Program;
use rustix::process::Signal;
use serde_json::Value;
use test_support::termination::terminate;
use test_support::wait;

use crate::cluster::admin::succeeded;
use crate::cluster::images;
use crate::cluster::outages::disks::ClusterWithDisks;
use crate::cluster::support::local::Cluster;
use crate::cluster::support::{oci, tools};

pub struct Lab {
    pub daemons: LocalCluster,
    /// Directory that the pods of all nodes share.
    pub shared: PathBuf,
    /// Toleration of all pods for an unreachable node. It is also the cluster's default, in place of 300 s.
    pub toleration_s: u64,
    machines: ClusterWithDisks,
}

impl Lab {
    pub fn start(program: PathBuf, toleration_s: u64, hosts_with_disks: &'static [&'static str]) -> Lab {
        let toleration = format!("--server-arg=--default-unreachable-toleration-seconds={toleration_s}");
        let machines = ClusterWithDisks::up(
            program.clone(),
            &["--servers=3", "--nodes=4", &toleration],
            hosts_with_disks,
        );
        let cluster = &machines.cluster;
        images::import(cluster, &oci::busybox());
        let shared = cluster.scratch("shared");
        std::fs::create_dir(&shared).expect("a directory");
        std::fs::copy(tools::busybox(), shared.join("busybox")).expect("a copy of busybox");
        let program = Program { path: program, environment: Vec::new() };
        let daemons = LocalCluster::open(&cluster.host_dir(""), program).expect("a running cluster");
        let lab = Lab { daemons, shared, toleration_s, machines };
        lab.wait_for_nodes();
        lab
    }

    pub fn cluster(&self) -> &Cluster {
        &self.machines.cluster
    }

    /// Reads a path below `/api/v1`, with retries. Polling with kubectl would keep a core busy.
    pub fn get(&self, path: &str) -> Value {
        wait::until(&format!("a server returns {path}"), || {
            self.daemons.api.get_twice(&format!("/api/v1/{path}"))
        })
    }

    /// Returns the release of a node's agent, such as `trireme://0.3.0`.
    pub fn release(&self, node: &str) -> String {
        let node = self.get(&format!("nodes/{node}"));
        node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str().expect("a version").to_owned()
    }

    /// Stops the daemon of a host in an orderly way.
    pub fn stop(&self, host: &str) {
        terminate(self.cluster().pid(host), Signal::TERM).expect("the daemon exits");
    }

    /// Starts the daemons that a scenario has ended, and deletes its applications.
    pub fn reset(&self) {
        succeeded(&self.cluster().run_up());
        self.wait_for_nodes();
        self.cluster().k_until("delete statefulsets,deployments --all --wait=false", |_| true);
    }

    /// Waits until all nodes take pods.
    pub fn wait_for_nodes(&self) {
        for node in &self.daemons.hosts.nodes {
            wait::until(&format!("{node} has no taint"), || {
                let taints = self.get(&format!("nodes/{node}"))["spec"]["taints"].clone();
                wait::check(taints, |taints| taints[0].is_null())
            });
        }
    }
}

/// Lets the current faults last for this long.
pub fn hold(seconds: f64) {
    let end = Instant::now() + Duration::from_secs_f64(seconds);
    wait::until("the fault has lasted", || Instant::now() >= end);
}

/// Causes a fault for `length_s` in every `period_s`, until `is_done` between two faults.
pub fn recur_until<F>(
    what: &str,
    length_s: f64,
    period_s: f64,
    cause: impl Fn() -> F,
    is_done: impl Fn() -> bool,
) {
    let mut next = Instant::now();
    wait::until(what, || {
        if Instant::now() >= next {
            next = Instant::now() + Duration::from_secs_f64(period_s);
            let _fault = cause();
            hold(length_s);
        }
        is_done()
    });
}
