//! Moves the clock of a running cluster through more than a year, without a restart.
//!
//! Trireme's commands get the same clock, and verify the servers' certificates by it. kubectl and containers keep that of the machine.
//! Events, history and kept volumes age by running time, so no step of the clock ends them: the month of churn checks those.

use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use faults::LocalCluster;
use faults::api::{items, text as text_at};
use serde_json::{Value, json};
use test_support::wait;

use super::manifests;
use crate::cluster::images::{self, BUSYBOX};
use crate::cluster::support::clocks;
use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::oci;
use crate::cluster::volume_data::backups::Target;

const DAY_S: i64 = 86_400;
/// Certificates last 365 days, and are renewed after a third of them.
const STEPS: i64 = 7;
const DAYS_PER_STEP: i64 = 59;
const FEWEST_DAYS_LEFT: i64 = 240;
const KEPT_BACKUPS: usize = 3;

struct Site {
    daemons: LocalCluster,
    cluster: Cluster,
    /// Options with which kubectl uses the renewed credentials of a server.
    credentials: String,
    _outside: tempfile::TempDir,
}

pub fn run() {
    let site = Site::start();
    for step in 1..=STEPS {
        let job = site.run_job(step);
        let offset = step * DAYS_PER_STEP * DAY_S;
        site.daemons.hosts.all().iter().for_each(|host| clocks::set_offset(&site.daemons, host, offset));
        let today = jiff::Timestamp::now().as_second() + offset - DAY_S;
        site.await_certificates(step);
        site.await_token(today);
        site.k_until("get cronjob nightly -o jsonpath={.status.lastSuccessfulTime}", |time| {
            is_after(time, today)
        });
        site.k_until("get jobs -o name", |jobs| !jobs.contains(&job) && jobs.lines().count() <= 1);
        site.k_until("get csr -o jsonpath={.items[*].metadata.creationTimestamp}", |times| {
            times.split_whitespace().all(|time| is_after(time, today))
        });
        site.back_up(step);
        println!("day {} has passed", step * DAYS_PER_STEP);
    }
    let restarts =
        site.k_until("get pod ledger -o jsonpath={.status.containerStatuses[0].restartCount}", |_| true);
    assert_eq!(restarts, "0");
    site.cluster.until_refused("--insecure-skip-tls-verify get nodes", "expired certificate");
}

fn is_after(time: &str, second: i64) -> bool {
    time.parse::<jiff::Timestamp>().is_ok_and(|time| time.as_second() > second)
}

impl Site {
    fn start() -> Site {
        let outside = tempfile::tempdir().expect("a directory");
        let mut options = Target::create(outside.path()).options().to_vec();
        options.push(format!("--server-arg=--backup-retention={KEPT_BACKUPS}"));
        options.push(format!("--server-arg=--volume-backup-retention=last={KEPT_BACKUPS}"));
        let cluster = Cluster::up_with(&options.iter().map(String::as_str).collect::<Vec<_>>());
        images::import(&cluster, &oci::busybox());
        let daemons = clocks::daemons_with_own_clocks(&cluster);
        for host in daemons.hosts.all() {
            clocks::set_offset(&daemons, &host, 0);
            cluster.kill(&host);
            daemons.start(&host).expect("the daemon starts");
        }
        let kubeconfig = cluster.host_dir("server-1").join("admin.kubeconfig");
        let credentials = format!(
            "--kubeconfig={} --server=https://127.0.0.1:{} --insecure-skip-tls-verify",
            kubeconfig.display(),
            cluster.port
        );
        wait::until("the cluster is healthy", || faults::monitor::health::all(&daemons.api));
        let site = Site { daemons, cluster, credentials, _outside: outside };
        let template = manifests::job("", BUSYBOX, "true")["spec"].take();
        let nightly = json!({"spec": {"schedule": "@daily", "successfulJobsHistoryLimit": 1, "jobTemplate": {"spec": template}}});
        let mut objects = manifests::writer("ledger");
        objects.push(manifests::object("batch/v1", "CronJob", "nightly", nightly));
        objects.iter().for_each(|object| site.create(object));
        site.k_until("annotate pvc ledger trireme.io/backup=true --overwrite", |_| true);
        site
    }

    fn create(&self, object: &Value) {
        self.cluster.k_with_input(&format!("{} create -f -", self.credentials), &object.to_string());
    }

    fn k_until(&self, line: &str, matches: impl Fn(&str) -> bool) -> String {
        self.cluster.k_until(&format!("{} {line}", self.credentials), matches)
    }

    /// Runs `trireme LINE` until it succeeds, and returns its output.
    fn trireme(&self, line: &str) -> String {
        let program = self.daemons.program.lock().clone();
        wait::until(line, || {
            let mut command: Command = program.command();
            command.env(clocks::CONFIG_VARIABLE, self.daemons.config("server-1"));
            let output = command
                .args(line.split(' '))
                .arg("--data-dir")
                .arg(self.cluster.host_dir(""))
                .output()
                .expect("it runs");
            if output.status.success() {
                Ok(String::from_utf8_lossy(&output.stdout).into_owned())
            } else {
                Err(text(&output))
            }
        })
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.trireme(&format!("{line} -o json"))).expect("JSON")
    }

    /// Runs a Job that is kept for a week, and returns its name.
    fn run_job(&self, step: i64) -> String {
        let name = format!("report-{step}");
        self.create(&manifests::job(&name, BUSYBOX, "echo done"));
        self.k_until(&format!("get job {name} -o jsonpath={{.status.succeeded}}"), |count| count == "1");
        name
    }

    fn await_certificates(&self, step: i64) {
        // The servers report their certificates after an hour of running time, or after a change of such a ConfigMap.
        self.k_until(&format!("-n kube-system create configmap trireme-year-{step}"), |_| true);
        wait::until("all certificates are renewed", || {
            let status = self.json("admin certs status");
            let certificates = items(&status, "/certificates");
            let is_old = |certificate: &&Value| certificate["daysLeft"].as_i64() < Some(FEWEST_DAYS_LEFT);
            let has_host =
                |host: &String| certificates.iter().any(|certificate| text_at(certificate, "/where") == host);
            let state =
                (self.daemons.hosts.all().iter().all(has_host), certificates.iter().find(is_old).cloned());
            wait::check(state, |(is_complete, old)| *is_complete && old.is_none())
        });
    }

    /// Waits until the running pod has a new token, which the servers accept.
    fn await_token(&self, today: i64) {
        let token =
            self.k_until("exec ledger -- cat /var/run/secrets/kubernetes.io/serviceaccount/token", |token| {
                let claims =
                    URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap_or_default()).unwrap_or_default();
                serde_json::from_slice::<Value>(&claims)
                    .is_ok_and(|claims| claims["iat"].as_i64() > Some(today))
            });
        let review = manifests::object(
            "authentication.k8s.io/v1",
            "TokenReview",
            "",
            json!({"spec": {"token": token}}),
        );
        let review = self.cluster.k_create(&self.credentials, &review);
        assert_eq!(review["status"]["authenticated"], true, "{review}");
    }

    /// Backs up the cluster and its volume, and waits until the oldest backups are removed.
    fn back_up(&self, step: i64) {
        self.trireme("admin snapshot save");
        let expected = KEPT_BACKUPS.min(step as usize)..=KEPT_BACKUPS;
        for list in ["admin snapshot list", "volume backups -n default"] {
            wait::until(list, || {
                wait::check(self.json(list), |backups| expected.contains(&items(backups, "").len()))
            });
        }
    }
}
