//! Three servers and two nodes lose power together, and come back in any order with wrong clocks.
//!
//! Only the daemons have the wrong clocks; containers and kubectl keep the machine's. The disks lose no writes.

use faults::LocalCluster;
use faults::inject::machine::turn_off;
use libtest_mimic::Trial;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;
use test_support::wait;

use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::{clocks, oci, tools};
use crate::steps::test;

const YEAR_S: i64 = 365 * 86_400;
const NODES: [&str; 2] = ["node-1", "node-2"];

/// The pod has a token and a claim, so it starts only when its node reaches a quorum of servers.
const MANIFEST: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: main
        image: BUSYBOX
        imagePullPolicy: Never
        command: [busybox, httpd, -f, -p, "8080", -h, /data]
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

pub fn tests() -> [Trial; 3] {
    [
        test("faults::power_cut::wrong_clocks", || wrong_clocks(0)),
        test("faults::power_cut::long::more_seeds", || (1..=8).for_each(wrong_clocks)),
        test("faults::power_cut::long::two_years_off", two_years_off),
    ]
}

fn wrong_clocks(seed: u64) {
    let site = Site::start();
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut hosts = site.daemons.hosts.all();
    let mut years = [-50, -3, 0, 2, 6];
    hosts.shuffle(&mut random);
    years.shuffle(&mut random);
    println!("    seed {seed}: {hosts:?} start with clocks that are wrong by {years:?} years");
    site.cut_power(&hosts, years);
    site.wait_for_data();

    hosts.iter().for_each(|host| site.set_clock(host, 0));
    site.cluster.k_until("exec db-0 -- cat /data/rows", |rows| rows.contains("precious"));
    site.wait_for_data();
}

/// All certificates have expired. The nodes renew theirs, and the administrator's stays refused.
fn two_years_off() {
    let site = Site::start();
    site.cut_power(&site.daemons.hosts.all(), [2; 5]);
    site.wait_for_data();
    for node in NODES {
        wait::until(&format!("{node} has a new certificate"), || {
            let stored = agent::contact::credentials::load(&site.daemons.dir(node).join("pki")).ok()??;
            let end = pki::not_after(&stored.client.cert_pem).ok()?;
            (end.as_second() > jiff::Timestamp::now().as_second() + 2 * YEAR_S).then_some(())
        });
    }
    site.cluster.until_refused("--insecure-skip-tls-verify get nodes", "expired certificate");
}

struct Site {
    daemons: LocalCluster,
    cluster: Cluster,
    /// URL of the application's data, at its Service.
    url: String,
}

impl Site {
    fn start() -> Site {
        let cluster = Cluster::up_with(&["--servers=3", "--nodes=2"]);
        images::import(&cluster, &oci::busybox());
        cluster.apply(&MANIFEST.replace("BUSYBOX", BUSYBOX));
        cluster.k_until("exec db-0 -- sh -c 'echo precious > /data/rows'", |_| true);
        for node in NODES {
            cluster.k_until(&format!("get node {node} -o json"), |shown| {
                shown.contains("trireme.io/certificates")
            });
        }
        let daemons = clocks::daemons_with_own_clocks(&cluster);
        let url = format!("http://{}/rows", cluster.field("service/db", ".spec.clusterIP"));
        Site { daemons, cluster, url }
    }

    /// Turns all hosts off, and starts each when the one before it runs with its wrong clock.
    fn cut_power(&self, hosts: &[String], years: [i64; 5]) {
        // These calls install the programs with which the hosts' networks are reset.
        tools::nft();
        tools::iproute("ip");
        turn_off(&self.daemons, hosts, |_| Ok(())).expect("the hosts are off");
        for (host, years) in hosts.iter().zip(years) {
            let boot_id = std::fs::read("/proc/sys/kernel/random/uuid").expect("a UUID");
            std::fs::write(self.daemons.config(host).with_extension("yaml.boot"), boot_id).expect("a file");
            self.set_clock(host, years);
            let log_bytes = || self.daemons.log(host).metadata().expect("a log").len();
            let before = log_bytes();
            self.daemons.start(host).expect("the daemon starts");
            wait::until(&format!("{host} runs with its own clock"), || {
                let maps = std::fs::read_to_string(format!("/proc/{}/maps", self.cluster.pid(host)));
                log_bytes() > before && maps.is_ok_and(|maps| maps.contains("yaml.clock"))
            });
        }
    }

    fn set_clock(&self, host: &str, years: i64) {
        clocks::set_offset(&self.daemons, host, years * YEAR_S);
    }

    fn wait_for_data(&self) {
        let busybox = tools::busybox().display().to_string();
        let get = ["timeout", "3", &busybox, "wget", "-Y", "off", "-qO-", &self.url];
        for node in NODES {
            wait::until(&format!("{node} reads the data through the Service"), || {
                wait::check(text(&self.cluster.on(node, &get)), |shown| shown.contains("precious"))
            });
        }
    }
}
