//! The soak test: a month's churn of a busy cluster in an hour, after whose warm-up nothing may grow.
//!
//! - `churn.rs`: the activities of each hour; `manifests.rs`: their objects
//! - `samples.rs`: what is measured at the end of each day; `heap.rs`: the live heap by where it was allocated
//! - `trends.rs`: the decision whether a measurement grows
//! - `year.rs`: a cluster whose clock moves through a year
//!
//! A kill would hide the leaks of its process. So after the warm-up only one server and one agent are killed, and the processes of
//! all others are judged.

mod churn;
mod heap;
mod manifests;
mod samples;
mod trends;
mod year;

use std::time::{Duration, Instant};

use faults::local_cluster::Program;
use faults::monitor::health;
use faults::{LocalCluster, StopRequest};
use libtest_mimic::Trial;
use test_support::wait;

use self::heap::Functions;
use self::samples::{Measure, Sample};
use crate::cluster::admin::succeeded;
use crate::cluster::images::{self, Registry};
use crate::cluster::support::local::{Cluster, REGISTRY_PORT, cluster_program};
use crate::cluster::support::{oci, tools};
use crate::cluster::undo::lab::User;
use crate::cluster::volume_data::backups::Target;
use crate::steps;

/// Real time of an hour of churn. A slow machine takes longer, and omits nothing.
const HOUR: Duration = Duration::from_secs(5);
const FEWEST_DAYS: usize = 6;
const DAYS_BETWEEN_KILLS: usize = 2;
const KILLED_NODE: &str = "node-2";
/// The servers reach this node only through its tunnels, as if it were behind NAT.
const TUNNELED_NODE: &str = "node-1";
/// Retention is shortened like the month itself, so that it has begun before the warm-up ends.
const RETENTION: [&str; 7] = [
    "--server-arg=--history-retention=2m",
    "--server-arg=--backup-retention=4",
    "--server-arg=--volume-backup-retention=last=2",
    "--agent-arg=--volume-retention=1m",
    "--agent-arg=--log-retention-age=2m",
    "--agent-arg=--minimum-image-ttl-duration=30s",
    "--agent-arg=--image-maximum-gc-age=1m",
];

pub fn tests() -> Vec<Trial> {
    vec![
        steps::test("trends::only_lasting_growth_is_a_leak", trends::only_lasting_growth_is_a_leak),
        steps::test("soak::planted_leaks_are_found", planted_leaks_are_found),
        steps::test("soak::a_year_renews_certificates_and_ends_retention", year::run),
        steps::test("soak::nothing_grows_in_a_month", nothing_grows_in_a_month),
    ]
}

fn nothing_grows_in_a_month() {
    let days = std::env::var("SOAK_DAYS").map_or(30, |days| days.parse().expect("SOAK_DAYS is a number"));
    assert!(days >= FEWEST_DAYS, "a trend needs at least {FEWEST_DAYS} days");
    let mut soak = Soak::start();
    let mut samples = Vec::new();
    for day in 0..days {
        if day > 0 && day.is_multiple_of(FEWEST_DAYS) {
            println!("The slopes so far, which include some of the warm-up:");
            trends::report(&samples[day / 3..]);
        }
        samples.push(soak.run_day(day, 24));
    }
    let leaks = trends::report(&samples[days / 3..]);
    assert!(leaks.is_empty(), "these grow: {leaks:?}");
}

/// Each day leaves an application, definitions and connections behind.
fn planted_leaks_are_found() {
    let mut soak = Soak::start();
    let mut connections = Vec::new();
    let run_day = |day| {
        connections.extend(churn::leak(&soak, day));
        soak.run_day(day, 1)
    };
    let samples: Vec<Sample> = (0..8).map(run_day).collect();
    let leaks = trends::report(&samples[2..]);
    use Measure::{
        Cgroups, Descriptors, Files, Heap, Memory, Mounts, Objects, Processes, Rules, Series, Site,
    };
    for measure in
        [Memory, Heap, Site, Descriptors, Files, Mounts, Cgroups, Processes, Rules, Objects, Series]
    {
        assert!(leaks.iter().any(|(found, _)| *found == measure), "{measure:?} is not among {leaks:?}");
    }
}

struct Soak {
    admin: User,
    daemons: LocalCluster,
    cluster: Cluster,
    /// The only server that is killed after the first day. It does not lead the controllers, which would start anew.
    killed_server: String,
    backups: Target,
    functions: Functions,
    _registry: Registry,
    /// The manifests directory of all servers.
    manifests: tempfile::TempDir,
    _outside: tempfile::TempDir,
}

impl Soak {
    fn start() -> Soak {
        let outside = tempfile::tempdir().expect("a directory");
        let registry = Registry::start(outside.path(), REGISTRY_PORT, "");
        let backups = Target::create(outside.path());
        let manifests = tempfile::tempdir().expect("a directory");
        let cluster = Cluster::absent();
        let mut up = cluster.up_command(&RETENTION);
        up.args(backups.options())
            .arg(format!("--server-arg=--manifests-dir={}", manifests.path().display()));
        succeeded(&up.env(heap::VARIABLE, "1").output().expect("the program runs"));
        images::import(&cluster, &oci::busybox());
        let program =
            Program { path: cluster_program(), environment: vec![(heap::VARIABLE.into(), "1".into())] };
        let daemons = LocalCluster::open(&cluster.host_dir(""), program).expect("a running cluster");
        let admin = User::new(&cluster, "kubernetes-admin", &["system:masters"]);
        let killed_server = cluster.leader();
        let functions = Functions::of(&cluster_program());
        let rule =
            "table inet site { chain input { type filter hook input priority 0; tcp dport 10250 drop; }; }";
        daemons.run(TUNNELED_NODE, tools::nft().to_str().expect("a path"), &[rule]).expect("a firewall");
        let soak = Soak {
            admin,
            daemons,
            cluster,
            killed_server,
            backups,
            functions,
            _registry: registry,
            manifests,
            _outside: outside,
        };
        churn::deploy_permanent_objects(&soak);
        soak
    }

    /// Runs all activities at the same time, and takes a sample when they have removed their objects.
    fn run_day(&mut self, day: usize, hours: usize) -> Sample {
        let began = Instant::now();
        let totals = samples::totals(self);
        let await_hour =
            |hour: usize| StopRequest::default().wait((HOUR * hour as u32).saturating_sub(began.elapsed()));
        let soak = &*self;
        std::thread::scope(|scope| {
            for activity in churn::ACTIVITIES {
                scope.spawn(move || {
                    for hour in 0..hours {
                        await_hour(hour);
                        activity(soak, day * 24 + hour);
                    }
                });
            }
            if day.is_multiple_of(DAYS_BETWEEN_KILLS) {
                await_hour(hours / 2);
                let is_server = (day / DAYS_BETWEEN_KILLS).is_multiple_of(2);
                soak.kill_and_start(if is_server { &soak.killed_server } else { KILLED_NODE });
            }
        });
        churn::delete_events(self);
        wait::until("the cluster is healthy", || health::all(&self.daemons.api));
        if day == 0 {
            let leader = self.leader_of_controllers();
            let follower = self.daemons.hosts.servers.iter().find(|server| !leader.starts_with(*server));
            self.killed_server = follower.expect("three servers").clone();
        }
        let sample = samples::take(self, &totals);
        println!(
            "day {} took {:.0?}; {} leads the controllers",
            day + 1,
            began.elapsed(),
            self.leader_of_controllers()
        );
        sample
    }

    fn kill_and_start(&self, host: &str) {
        self.cluster.kill(host);
        self.daemons.start(host).expect("the daemon starts");
    }

    fn leader_of_controllers(&self) -> String {
        let lease = self
            .admin
            .get("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager");
        let holder = faults::api::text(&lease, "/spec/holderIdentity");
        holder.split('_').next().unwrap_or_default().to_owned()
    }

    /// Returns the hosts whose daemons are never killed.
    fn survivors(&self) -> Vec<String> {
        let mut hosts = self.daemons.hosts.all();
        hosts.retain(|host| *host != self.killed_server && host != KILLED_NODE);
        hosts
    }
}
