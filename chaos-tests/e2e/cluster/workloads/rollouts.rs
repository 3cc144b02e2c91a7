//! Rollouts under load: pods get SIGTERM only after nodes and gateways have stopped sending to them.

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::support::load::{Application, Load, NODES, total};
use crate::cluster::support::local::{Cluster, text};

/// Number of rollouts, unless `TRIREME_ROLLOUTS` has another one.
const ROLLOUTS: usize = 4;
/// Number of rollouts without the wait within which a request must fail.
const UNGUARDED_ROLLOUTS: usize = 30;
/// Limit of a wait with the default grace period.
const LONGEST_WAIT_S: f64 = 10.0;

/// Steps that only `.ci/release` runs.
pub const SLOW_STEPS: [(&str, Step); 2] = [
    ("rollouts_fail_requests_without_the_wait", fail_requests_without_the_wait),
    ("rollouts_stay_bounded_with_faults", stay_bounded_with_faults),
];

type Step = fn(&Cluster);

pub fn fail_no_request(cluster: &Cluster) {
    let rollouts = std::env::var("TRIREME_ROLLOUTS")
        .map_or(ROLLOUTS, |count| count.parse().expect("TRIREME_ROLLOUTS is a number"));
    let application = Application::deploy(cluster, "rollouts");
    let load = application.load();
    let before = waits(cluster, &NODES, "confirmed");
    (0..rollouts).for_each(|_| roll(cluster));
    let ((requests, failures), after) = (load.stop(), waits(cluster, &NODES, "confirmed"));
    let confirmed = after.0 - before.0;
    let seconds = after.1 - before.1;
    println!(
        "    {rollouts} rollouts, {requests} requests, {} failed; {confirmed} confirmed waits of {:.0} ms on average",
        failures.len(),
        seconds * 1000.0 / confirmed
    );
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(confirmed > 0.0, "no wait was confirmed");
    application.remove();
}

/// Shows that [`fail_no_request`] can fail.
fn fail_requests_without_the_wait(cluster: &Cluster) {
    let application = Application::deploy(cluster, "rollouts");
    patch_template(cluster, r#"{"metadata":{"annotations":{"trireme.io/wait-for-proxies":"false"}}}"#);
    let load = application.load();
    let before = waits(cluster, &NODES, "confirmed");
    (0..UNGUARDED_ROLLOUTS).for_each(|_| roll(cluster));
    let (requests, failures) = load.stop();
    println!("    {UNGUARDED_ROLLOUTS} rollouts, {requests} requests, {} failed", failures.len());
    assert!(!failures.is_empty());
    assert_eq!(waits(cluster, &NODES, "confirmed"), before);
    application.remove();
}

/// The application and its client are on node-1. The agent of node-2 hangs, then is killed; then the leader is killed.
fn stay_bounded_with_faults(cluster: &Cluster) {
    let application = Application::deploy(cluster, "rollouts");
    patch_template(cluster, r#"{"spec":{"nodeName":"node-1"}}"#);
    let load = Load::start(cluster, &[("node-1", application.service)]);
    let signal = |signal| kill_process(Pid::from_raw(cluster.pid("node-2")).expect("a pid"), signal);
    let restart = || {
        let output = cluster.run_up();
        assert!(output.status.success(), "{}", text(&output));
    };

    signal(Signal::STOP).expect("the agent runs");
    let timed_out = waits(cluster, &["node-1"], "timed_out").0;
    let outcome = std::panic::catch_unwind(|| only_the_first_waits_long(cluster, "paused agent"));
    signal(Signal::CONT).expect("the agent runs");
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    assert!(waits(cluster, &["node-1"], "timed_out").0 > timed_out, "no pod waited for the paused agent");

    cluster.kill("node-2");
    only_the_first_waits_long(cluster, "killed agent");
    restart();
    assert_eq!(load.failures(), [""; 0]);

    cluster.kill(&cluster.leader());
    only_the_first_waits_long(cluster, "killed leader");
    restart();
    let (requests, failures) = load.stop();
    println!("    {requests} requests, {} failed", failures.len());
    assert!(failures.is_empty(), "{failures:#?}");
    application.remove();
}

fn only_the_first_waits_long(cluster: &Cluster, fault: &str) {
    let waited =
        || ["confirmed", "timed_out"].map(|result| waits(cluster, &["node-1"], result).1).iter().sum::<f64>();
    let seconds = [(); 3].map(|()| {
        let before = waited();
        roll(cluster);
        waited() - before
    });
    println!("    {fault}: waits of {seconds:.2?} s");
    assert!(seconds[0] <= LONGEST_WAIT_S && seconds[2] < 3.0, "{fault}: {seconds:?}");
}

/// Replaces the pod.
fn roll(cluster: &Cluster) {
    let now = jiff::Timestamp::now();
    patch_template(cluster, &format!(r#"{{"metadata":{{"annotations":{{"rolled":"{now}"}}}}}}"#));
}

/// Changes the pod template, and waits until the old pod is gone.
fn patch_template(cluster: &Cluster, patch: &str) {
    let pods = "-n rollouts get pods -o name";
    let old = cluster.k_until(pods, |shown| shown.lines().count() == 1);
    cluster
        .k_until(&format!(r#"-n rollouts patch deploy web -p {{"spec":{{"template":{patch}}}}}"#), |_| true);
    cluster.k_until(pods, |shown| shown.lines().count() == 1 && shown != old);
}

/// Returns the number of waits with this result on these nodes, and their seconds.
fn waits(cluster: &Cluster, nodes: &[&str], result: &str) -> (f64, f64) {
    let series = |part: &str| format!("trireme_proxy_wait_duration_seconds_{part}{{result=\"{result}\"}}");
    (total(cluster, nodes, &series("count")), total(cluster, nodes, &series("sum")))
}
