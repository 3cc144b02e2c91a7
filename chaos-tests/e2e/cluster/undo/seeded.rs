//! Two tenants take turns with one namespace name. Each step is a mistake and its undo, with faults between and during them.
//!
//! Invariants:
//! - No tenant reads the data of the other.
//! - After the exit status 0, objects and data equal those from before the mistake.
//! - A refusal has changed nothing.
//!
//! `UNDO_SEED` and `UNDO_STEPS` select the run. The seed determines the actions, but not their timing. Choices are drawn
//! without replacement, so the first six steps of every seed have each mistake, disturbance and interruption.

use std::process::{Output, Stdio};

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use test_support::wait;

use super::lab::{Lab, User};
use super::manifests::{settings, shop};
use super::state::{Objects, REFUSED, assert_same};
use crate::cluster::admin::succeeded;
use crate::cluster::support::local::text;

const TENANTS: [&str; 2] = ["ann", "bob"];
const SHOP: &str = "shop";
/// Namespace for `--as`.
const COPY: &str = "copy";
const HISTORY_BYTES: usize = 2 << 20;

#[derive(Clone, Copy, Debug)]
enum Mistake {
    NamespaceDeleted,
    /// The same tenant creates the deleted namespace again.
    NamespaceRecreated,
    /// The other tenant gets the name of the deleted namespace.
    NamespaceTaken,
    /// The StatefulSet replaces its deleted claim.
    ClaimReplaced,
    Changed,
    ChangedInBulk,
}

const MISTAKES: [Mistake; 6] = [
    Mistake::NamespaceDeleted,
    Mistake::NamespaceRecreated,
    Mistake::NamespaceTaken,
    Mistake::ClaimReplaced,
    Mistake::Changed,
    Mistake::ChangedInBulk,
];

/// An event between a deletion and its undo.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Churn,
    LeaderKilled,
}

const DISTURBANCES: [Option<Disturbance>; 4] =
    [Some(Disturbance::Churn), Some(Disturbance::LeaderKilled), None, None];

/// The process that is killed during an undo.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Command,
}

const VICTIMS: [Option<Victim>; 4] =
    [Some(Victim::Leader), Some(Victim::Command), Some(Victim::Command), None];

/// Draws one of the choices that are `left`, and starts again with `all` after the last one.
fn draw<T: Copy>(left: &mut Vec<T>, all: &[T], random: &mut Xoshiro256PlusPlus) -> T {
    if left.is_empty() {
        left.extend_from_slice(all);
        left.shuffle(random);
    }
    left.pop().expect("a choice")
}

pub fn run() {
    let number =
        |name: &str, default: u64| std::env::var(name).map_or(default, |value| value.parse().expect(name));
    let seed = number("UNDO_SEED", 1);
    let fewest = MISTAKES.len() as u64;
    let steps = number("UNDO_STEPS", fewest);
    assert!(steps >= fewest, "UNDO_STEPS must be at least {fewest}");
    println!("UNDO_SEED={seed} UNDO_STEPS={steps}");
    let lab = &Lab::start(&[
        "--servers=3",
        "--nodes=2",
        &format!("--server-arg=--history-max-bytes={HISTORY_BYTES}"),
    ]);
    let mut run = SeededRun {
        lab,
        tenants: TENANTS.map(|name| User::new(&lab.cluster, name, &[])),
        owner: 0,
        random: Xoshiro256PlusPlus::seed_from_u64(seed),
        disturbances: Vec::new(),
        victims: Vec::new(),
        has_unclaimed_data: false,
        restores: 0,
        refusals: 0,
    };
    run.deploy();
    let mut mistakes = Vec::new();
    for step in 1..=steps {
        let mistake = draw(&mut mistakes, &MISTAKES, &mut run.random);
        println!("step {step}: {mistake:?}");
        run.step(mistake);
    }
    println!("{} restores, {} refusals", run.restores, run.refusals);
    assert!(run.restores > 0 && run.refusals > 0);
}

/// The namespace before a mistake.
struct Before {
    contents: Objects,
    rows: String,
}

struct SeededRun<'a> {
    lab: &'a Lab,
    tenants: [User; 2],
    /// Index of the tenant that has the namespace.
    owner: usize,
    random: Xoshiro256PlusPlus,
    disturbances: Vec<Option<Disturbance>>,
    victims: Vec<Option<Victim>>,
    /// A restore under another name has copied the data of a deletion, which the nodes therefore still keep.
    has_unclaimed_data: bool,
    restores: usize,
    refusals: usize,
}

impl SeededRun<'_> {
    fn step(&mut self, mistake: Mistake) {
        let lab = self.lab;
        let before = Before { contents: lab.contents(SHOP), rows: self.new_value() };
        lab.write_rows(SHOP, "db-0", &before.rows);
        match mistake {
            Mistake::NamespaceDeleted => {
                lab.delete_namespace(SHOP);
                let undo = self.undo_of_last_deletion("namespace/shop");
                self.restore(SHOP, &format!("{undo} --yes"), &before);
            }
            Mistake::NamespaceRecreated => {
                lab.delete_namespace(SHOP);
                self.deploy();
                let undo = self.undo_of_last_deletion("namespace/shop");
                self.refuse(&format!("{undo} --into-new-namespace --yes"), &["--swap-volumes"]);
                let line = format!("{undo} --into-new-namespace --swap-volumes --existing replace --yes");
                self.restore(SHOP, &line, &before);
            }
            Mistake::NamespaceTaken => self.change_tenant(&before),
            Mistake::ClaimReplaced => self.replace_claim(&before),
            Mistake::Changed => self.change(&before),
            Mistake::ChangedInBulk => {
                self.change_settings();
                lab.change_in_bulk(SHOP);
                self.refuse("undo cm/settings -n shop --yes", &["was not recorded"]);
            }
        }
        self.check_isolation();
    }

    /// Returns a unique value that names the owner of the namespace.
    fn new_value(&mut self) -> String {
        format!("of-{}-{:x}", TENANTS[self.owner], self.random.random::<u64>())
    }

    fn deploy(&mut self) {
        let tenant = TENANTS[self.owner];
        let password = self.new_value();
        self.lab.deploy(SHOP, tenant, &shop(tenant, &password));
        assert_eq!(self.lab.rows(SHOP, "db-0"), "", "a new namespace has earlier data");
        // The check of the isolation proves nothing unless a tenant can read its own data.
        let secret = self.tenants[self.owner].get("/api/v1/namespaces/shop/secrets/password");
        assert!(secret.to_string().contains(&password), "{secret}");
    }

    fn change_tenant(&mut self, before: &Before) {
        let lab = self.lab;
        lab.delete_namespace(SHOP);
        self.refuse("undo pvc/data-db-0 -n shop --yes", &[]);
        self.owner = 1 - self.owner;
        self.deploy();
        let undo = self.undo_of_last_deletion("namespace/shop");
        self.refuse(&format!("{undo} --swap-volumes --existing replace --yes"), &["--into-new-namespace"]);
        let state = lab.state(SHOP);
        let line = "undo secret/password -n shop --into-new-namespace --existing replace --yes";
        lab.check_refusal(SHOP, &state, &self.tenants[self.owner].run(line));
        let of_new_owner = lab.contents(SHOP);
        self.restore(COPY, &format!("{undo} --as copy --yes"), before);
        assert_same(&of_new_owner, &lab.contents(SHOP));
        self.check_isolation();
        lab.delete_namespace(COPY);
        self.has_unclaimed_data = true;
    }

    fn replace_claim(&mut self, before: &Before) {
        let tenant = &self.tenants[self.owner];
        let set = "/apis/apps/v1/namespaces/shop/statefulsets/db";
        tenant.patch(set, &json!({"spec": {"replicas": 0}}));
        tenant.delete("/api/v1/namespaces/shop/persistentvolumeclaims/data-db-0");
        tenant.patch(set, &json!({"spec": {"replicas": 1}}));
        assert_eq!(self.lab.rows(SHOP, "db-0"), "");
        let undo = self.undo_of_last_deletion("pvc/data-db-0 -n shop");
        self.refuse(&format!("{undo} --yes"), &["--swap-volumes"]);
        self.restore(SHOP, &format!("{undo} --swap-volumes --yes"), before);
    }

    fn change_settings(&mut self) {
        let changed = settings(&self.new_value());
        self.tenants[self.owner].patch("/api/v1/namespaces/shop/configmaps/settings", &changed);
    }

    /// Churn may remove the entry of a change, unlike that of a deletion with kept data. Then a refusal is right, too.
    fn change(&mut self, before: &Before) {
        let lab = self.lab;
        self.change_settings();
        let has_churn = self.random.random_bool(0.5);
        if has_churn {
            churn(lab);
        }
        let state = lab.state(SHOP);
        let output = self.tenants[self.owner].run("undo cm/settings -n shop --yes");
        if has_churn && !output.status.success() {
            lab.check_refusal(SHOP, &state, &output);
        } else {
            succeeded(&output);
            assert_same(&before.contents, &lab.contents(SHOP));
        }
    }

    /// Returns the start of the command. While nodes keep the data of an earlier deletion, it must name a revision.
    fn undo_of_last_deletion(&mut self, object: &str) -> String {
        let undo = format!("undo {object}");
        let plan = text(&self.lab.admin.run(&format!("{undo} --dry-run")));
        let Some((_, choices)) = plan.split_once("Choose --revision ") else {
            return undo;
        };
        assert!(
            self.has_unclaimed_data,
            "only the last deletion has data, but undo asks for a choice: {plan}"
        );
        self.refuse(&format!("{undo} --yes"), &["was deleted several times"]);
        let (last, _) = choices.split_once(' ').expect("a description after the revision");
        format!("{undo} --revision {last}")
    }

    fn refuse(&mut self, line: &str, parts: &[&str]) {
        self.lab.refuses(SHOP, line, parts);
        self.refusals += 1;
    }

    /// Runs an undo into the namespace `target` under faults, and repeats it until it succeeds.
    fn restore(&mut self, target: &str, line: &str, before: &Before) {
        let lab = self.lab;
        let disturbance = draw(&mut self.disturbances, &DISTURBANCES, &mut self.random);
        let victim = draw(&mut self.victims, &VICTIMS, &mut self.random);
        println!("    disturbance: {disturbance:?}, killed during the undo: {victim:?}");
        match disturbance {
            Some(Disturbance::Churn) => churn(lab),
            Some(Disturbance::LeaderKilled) => kill_and_restart(lab, &lab.cluster.leader()),
            None => {}
        }
        let state = lab.state(target);
        let output = match victim {
            Some(victim) => interrupt(lab, target, line, victim, self.random.random_range(1..=2)),
            None => lab.admin.run(line),
        };
        if !output.status.success() {
            println!("    {}:\n{}", output.status, text(&output));
            // After a failover, the undo may be refused until the node has connected again.
            if victim.is_none() || text(&output).contains(REFUSED) {
                lab.check_refusal(target, &state, &output);
            }
            wait::until("the repeated undo succeeds", || {
                self.check_isolation();
                wait::check(lab.admin.run(line), |output| output.status.success())
            });
        }
        assert_same(&before.contents, &lab.contents(target));
        assert_eq!(lab.rows(target, "db-0"), before.rows);
        self.restores += 1;
    }

    /// Reads objects, their history and the volumes of claims as each tenant, and looks for values of the other.
    fn check_isolation(&self) {
        for (tenant, other) in self.tenants.iter().zip(TENANTS.into_iter().rev()) {
            let read = |path: String| tenant.send("GET", &path, &Value::Null, &[403, 404]).to_string();
            let mut seen = String::new();
            for namespace in [SHOP, COPY] {
                for object in ["secrets/password", "configmaps/settings"] {
                    seen += &read(format!("/api/v1/namespaces/{namespace}/{object}"));
                    seen += &read(format!("/trireme/v1/namespaces/{namespace}/{object}/history"));
                }
                seen += &read(format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims"));
            }
            for directory in self.lab.volume_directories() {
                if seen.contains(&*directory.file_name().expect("a name").to_string_lossy()) {
                    seen += &std::fs::read_to_string(directory.join("rows")).unwrap_or_default();
                }
            }
            assert!(!seen.contains(&format!("of-{other}-")), "a tenant reads the data of {other}: {seen}");
        }
        for volume in self.lab.admin.list("/api/v1/persistentvolumes") {
            assert!(volume["spec"]["claimRef"]["uid"].is_string(), "the next tenant could bind {volume}");
        }
    }
}

/// Creates and deletes namespaces with more data than the history holds.
fn churn(lab: &Lab) {
    let user = User::new(&lab.cluster, "ci", &["system:masters"]);
    let large = settings(&"x".repeat(HISTORY_BYTES / 5));
    let names = [(); 6].map(|()| format!("ci-{:x}", rand::random::<u64>()));
    for name in &names {
        user.create("/api/v1/namespaces", &json!({"metadata": {"name": name}}));
        user.create(&format!("/api/v1/namespaces/{name}/configmaps"), &large);
    }
    std::thread::scope(|scope| {
        for name in &names {
            scope.spawn(move || lab.delete_namespace(name));
        }
    });
    wait::until("the history is trimmed", || {
        let is_recorded = |name: &String| {
            lab.history(&format!("{name}/configmaps/settings")).iter().any(|entry| entry["verb"] == "delete")
        };
        !names.iter().all(is_recorded)
    });
}

/// Kills a server and starts it again. Returns when the controllers work.
fn kill_and_restart(lab: &Lab, server: &str) {
    lab.cluster.kill(server);
    succeeded(&lab.cluster.run_up());
    lab.admin.create("/api/v1/namespaces", &json!({"metadata": {"name": "probe"}}));
    lab.delete_namespace("probe");
}

/// Runs an undo, and kills the victim when the namespace or its claim was seen to change this many times.
fn interrupt(lab: &Lab, namespace: &str, line: &str, victim: Victim, mut changes: u32) -> Output {
    let leader = lab.cluster.leader();
    let versions = || {
        ["", "/persistentvolumeclaims/data-db-0"].map(|object| {
            lab.admin.get(&format!("/api/v1/namespaces/{namespace}{object}"))["metadata"]["resourceVersion"].clone()
        })
    };
    let mut last = versions();
    let mut command = lab.admin.command(line);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program runs");
    wait::until("the undo writes, or ends", || {
        let current = versions();
        changes -= u32::from(current != last);
        last = current;
        changes == 0 || child.try_wait().expect("a child process").is_some()
    });
    match victim {
        Victim::Leader => kill_and_restart(lab, &leader),
        Victim::Command => child.kill().expect("a child process"),
    }
    child.wait_with_output().expect("the program ends")
}
