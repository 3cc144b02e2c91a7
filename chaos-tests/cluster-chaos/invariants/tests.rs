//! Each invariant reports a history that breaks it, and accepts the same history under a fault that allows it.

use faults::fault::Injected;
use faults::monitor::changes::ChangeKind;

use super::*;
use crate::pod_objects::PodEnd;
use crate::records::{Identity, Volume};
use crate::user::{Edit, Observation};

/// Kind, host, beginning and end.
type Fault = (&'static str, &'static str, i32, i32);

const SITE: Fault = ("site", "node-1", 0, 0);
const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];

fn run(pod: &str, node: &str, start: f64, stop: Option<f64>) -> Run {
    let app = pod.split('-').next().unwrap().to_owned();
    let identity = Identity {
        pod: pod.into(),
        uid: format!("{pod}{start}"),
        node: node.into(),
        app,
        ..Identity::default()
    };
    Run { identity, start, last: stop.unwrap_or(1000.0), is_running: stop.is_none(), ..Run::default() }
}

fn call(at: f64, has_failed: bool) -> Call {
    Call { source: "node-3".into(), from: at, to: at + 0.5, error: has_failed.then(|| "refused".into()) }
}

fn violated(faults: &[Fault], runs: &[Run], writes: &Writes) -> Vec<&'static str> {
    violated_with(faults, runs, writes, &[], &[])
}

fn violated_with(
    faults: &[Fault],
    runs: &[Run],
    writes: &Writes,
    changes: &[(f64, Change)],
    rounds: &[Round],
) -> Vec<&'static str> {
    violated_with_ends(faults, runs, writes, changes, rounds, &PodEnds::new())
}

fn violated_with_ends(
    faults: &[Fault],
    runs: &[Run],
    writes: &Writes,
    changes: &[(f64, Change)],
    rounds: &[Round],
    pod_ends: &PodEnds,
) -> Vec<&'static str> {
    let faults = injected(faults);
    let history = History {
        bounds: Bounds { faults: &faults, hosts: &crate::lab::hosts() },
        runs,
        writes,
        changes,
        pod_ends,
        rounds,
        streams: &SERVERS.map(|server| Call { source: server.into(), ..call(0.0, false) }),
    };
    check(&history).into_iter().map(|problem| problem.rule).collect()
}

fn injected(faults: &[Fault]) -> Vec<Injected> {
    let injected = |(kind, hosts, from, to): &Fault| {
        let causes = crate::kinds::all().iter().find(|known| known.name == *kind).unwrap().causes;
        let hosts = hosts.split(' ').map(str::to_owned).collect();
        Injected {
            kind: (*kind).to_owned(),
            hosts,
            from: f64::from(*from),
            to: f64::from(*to),
            causes,
            ..Injected::default()
        }
    };
    faults.iter().map(injected).collect()
}

#[test]
fn containers_are_stopped_only_after_the_documented_times() {
    let cases: &[(&[Fault], &str, u32, bool)] = &[
        (&[], "web-a", 30, false),
        (&[("unplug-node", "node-1", 10, 25)], "web-a", 26, true),
        (&[("unplug-node", "node-1", 10, 25)], "pinned-a", 26, false),
        (&[("unplug-node", "node-1", 10, 340)], "vault-a", 341, false),
        (&[("unplug-node", "node-1", 10, 50)], "operator", 51, false),
        (&[("unplug-node", "node-1", 10, 70)], "operator", 71, true),
        (&[("unplug-node", "node-1", 10, 13)], "web-a", 14, false),
        (&[("unplug-node", "node-2", 5, 40), ("unplug-node", "node-1", 10, 30)], "web-a", 31, false),
        (&[("drain-node", "node-1", 10, 25)], "web-a", 11, true),
        (&[("drain-node", "node-1", 10, 25)], "client-a", 11, false),
        (&[("unplug-node", "node-2", 10, 25)], "web-a", 26, false),
        (&[("unplug-node", "node-1", 10, 70)], "member-0", 71, false),
        (&[("unplug-node", "node-1", 10, 400)], "member-0", 315, false),
        (&[("unplug-node", "node-1", 10, 400)], "member-0", 401, true),
        (&[("unplug-node", "node-1", 10, 400)], "client-a", 401, false),
        (&[("unplug-node", "node-1", 10, 70)], "fast-0", 16, false),
        (&[("unplug-node", "node-1", 10, 70)], "fast-0", 23, true),
        (&[("unplug-all-nodes", "node-1 node-2 node-3", 10, 30)], "web-a", 31, false),
        (&[("kill-agent", "node-1", 10, 30)], "web-a", 31, false),
        (&[("kill-agent", "node-1", 10, 30)], "tolerant-0", 31, false),
        (&[("kill-agent", "node-1", 10, 80)], "fast-0", 81, true),
        (&[("kill-agent", "node-1", 10, 30), ("close-agent-port", "node-1", 5, 30)], "web-a", 31, true),
        (&[("close-peer-port", "server-1", 10, 70)], "web-a", 40, false),
        (&[("kill-all-servers", "server-1 server-2 server-3", 10, 70)], "fast-0", 40, false),
        (&[("stall-disk", "node-1", 10, 30)], "web-a", 31, false),
        (&[("reboot-node", "node-1", 10, 12)], "db-0", 10, true),
        (&[("reboot-node", "node-1", 10, 12)], "db-0", 20, false),
        (&[SITE, ("pause-uplink", "node-1", 10, 70)], "web-a", 71, false),
        (&[SITE, ("pause-uplink", "node-1", 10, 50)], "operator", 51, false),
        (&[SITE, ("pause-uplink", "node-1", 10, 70)], "fast-0", 23, true),
        (&[SITE, ("change-address", "node-1", 10, 10)], "fast-0", 23, false),
    ];
    check_stops(cases);
}

#[test]
fn only_fenced_pods_stop_and_only_without_promises() {
    let upgrade = ("upgrade", "server-1 server-2 server-3 node-1 node-2 node-3", 0, 30);
    let firewall = ("firewall-nodes", "", 0, 10);
    let outage = ("kill-all-servers", "server-1 server-2 server-3", 50, 110);
    let unplugged = ("unplug-node", "node-1", 50, 440);
    check_stops(&[
        (&[("kill-agent", "node-1", 10, 30)], "fast-0", 24, true),
        (&[("kill-agent", "node-1", 10, 30)], "fast-0", 16, false),
        (&[("kill-agent", "node-1", 10, 12)], "fast-0", 24, false),
        (&[("kill-agent", "node-2", 10, 70)], "fast-0", 30, false),
        (&[unplugged], "tolerant-0", 70, false),
        (&[unplugged], "tolerant-0", 441, true),
        (&[upgrade], "fast-0", 25, false),
        (&[upgrade, unplugged], "tolerant-0", 70, false),
        (&[upgrade, unplugged], "member-0", 355, false),
        (&[upgrade, unplugged], "db-0", 355, false),
        (&[firewall, outage], "fast-0", 70, false),
        (&[firewall, unplugged], "fast-0", 70, false),
        (&[outage, ("kill-agent", "node-2", 55, 110)], "fast-0", 70, true),
        (&[("fail-disk", "node-1", 10, 70)], "fast-0", 40, false),
        (&[("stall-disk", "node-1", 10, 70)], "fast-0", 71, false),
        (&[("stall-disk", "node-1", 10, 380)], "fast-0", 381, true),
        (&[("stall-disk", "node-1", 10, 380)], "web-a", 381, false),
    ]);
}

#[test]
fn pods_end_after_their_replacements_start_and_before_their_objects_are_gone() {
    let cut: &[Fault] = &[("unplug-node", "node-1", 10, 30)];
    let deleted: &[Fault] = &[("delete-node", "node-1", -30, 30)];
    // The container on node-1 stops at second 31, and its Pod object is deleted at second 22.
    for (faults, pod, replaced_at, gone, expected) in [
        (cut, "web-a", Some(21.0), 32.0, &[][..]),
        (cut, "web-a", Some(23.0), 32.0, &["replacement-first"]),
        (cut, "web-a", Some(-9.0), 32.0, &["replacement-first"]),
        (cut, "pinned-a", None, 32.0, &["no-needless-stop", "replacement-first"]),
        (cut, "web-a", Some(21.0), 22.0, &["no-early-removal"]),
        (deleted, "web-a", None, 22.0, &[]),
    ] {
        let old = run(pod, "node-1", -9.0, Some(31.0));
        let ends =
            PodEnds::from([(old.identity.uid.clone(), PodEnd { deleted: Some(22.0), gone: Some(gone) })]);
        let runs =
            Vec::from_iter([old].into_iter().chain(replaced_at.map(|at| run("web-b", "node-2", at, None))));
        let found = violated_with_ends(faults, &runs, &Writes::default(), &[], &[], &ends);
        assert_eq!(found, expected, "{faults:?} {pod} {replaced_at:?} {gone}");
    }
}

#[test]
fn an_extra_replica_may_stop_when_the_silent_node_returns() {
    for (start, stop, is_allowed) in [(21.0, 31.0, true), (-9.0, 31.0, false), (21.0, 90.0, false)] {
        let runs = [run("web-b", "node-2", start, Some(stop))];
        let found = violated(&[("unplug-node", "node-1", 10, 30)], &runs, &Writes::default());
        assert_eq!(found.is_empty(), is_allowed, "{start} {stop}");
    }
}

/// Each case has faults, a pod on node-1, the time of its stop, and whether that is allowed.
fn check_stops(cases: &[(&[Fault], &str, u32, bool)]) {
    for (faults, pod, at, is_allowed) in cases {
        let found = violated(faults, &[run(pod, "node-1", -9.0, Some(f64::from(*at)))], &Writes::default());
        assert_eq!(
            found,
            Vec::from_iter((!is_allowed).then_some("no-needless-stop")),
            "{faults:?} {pod} {at}"
        );
    }
}

#[test]
fn calls_fail_only_within_the_bounds() {
    let silent = ("unplug-node", "node-1", 10, 70);
    let cases: &[(&[Fault], &str, u32, Option<&str>)] = &[
        (&[], "web", 20, Some("calls")),
        (&[silent], "web", 14, None),
        (&[silent], "web", 30, Some("calls")),
        (&[SITE, silent], "web", 55, None),
        (&[SITE, ("pause-uplink", "node-1", 10, 90)], "web", 80, Some("calls")),
        (&[SITE, ("change-address", "node-1", 10, 10)], "web", 12, Some("calls")),
        (&[silent, ("kill-agent", "node-3", 12, 40)], "web", 30, None),
        (&[silent, ("kill-server", "server-1", 5, 60)], "web", 30, Some("calls")),
        (
            &[silent, ("kill-server", "server-1", 5, 60), ("freeze-server", "server-2", 8, 40)],
            "web",
            30,
            None,
        ),
        (&[("kill-agent", "node-3", 10, 40)], "web", 20, Some("calls")),
        (&[("kill-agent", "node-3", 10, 40)], "ingress", 20, Some("calls")),
        (&[("delete-node", "node-1", 10, 30)], "web", 20, Some("calls")),
        (&[("delete-node", "node-1", 10, 30)], "web", 39, None),
        (&[("delete-node", "node-1", 10, 30)], "web", 43, Some("calls")),
        (&[("flush-firewall", "node-3", 10, 10)], "web", 11, None),
        (&[("flush-firewall", "node-3", 10, 10)], "web", 15, Some("calls")),
        (&[("freeze-proxy", "node-1", 10, 20)], "ingress", 15, None),
        (&[("freeze-proxy", "node-1", 10, 20)], "web", 15, Some("calls")),
        (&[silent], "ingress", 30, None),
        (&[silent], "ingress", 60, Some("calls")),
        (&[("flush-firewall", "node-2", 10, 10)], "forbidden", 11, Some("policy")),
        (&[], "forbidden", 20, Some("policy")),
        (&[("flush-firewall", "node-1", 10, 10)], "forbidden", 11, None),
        (&[("flush-firewall", "node-1", 10, 10)], "forbidden", 15, Some("policy")),
    ];
    for (faults, name, at, expected) in cases {
        let calls = vec![((*name).to_owned(), call(f64::from(*at), *name != "forbidden"))];
        let runs = [
            run("web-a", "node-2", -9.0, None),
            run("vault-a", "node-1", -9.0, None),
            Run { calls, ..run("client-a", "node-3", -9.0, None) },
        ];
        assert_eq!(
            violated(faults, &runs, &Writes::default()),
            Vec::from_iter(*expected),
            "{faults:?} {name} {at}"
        );
    }
}

#[test]
fn volumes_identities_and_jobs() {
    let reboot: &[Fault] = &[("reboot-node", "node-1", 10, 12)];
    let db = |owner: &str, count| {
        let found = Some(Volume { owner: owner.into(), count });
        vec![
            Run { synced: 7, ..run("db-0", "node-1", -9.0, Some(10.0)) },
            Run { found, ..run("db-0", "node-1", 15.0, None) },
        ]
    };
    let twice = vec![
        run("fast-0", "node-1", -9.0, None),
        Run { twice: Some(30.0), ..run("fast-0", "node-2", 30.0, None) },
    ];
    let jobs = |pod: &str, count| {
        (0..count)
            .map(|n| Run {
                has_finished: true,
                ..run(pod, "node-1", f64::from(5 + 20 * n), Some(f64::from(9 + 20 * n)))
            })
            .collect()
    };
    let cases: &[(&[Fault], Vec<Run>, Option<&str>)] = &[
        (reboot, db("db-0", 7), None),
        (reboot, db("db-0", 6), Some("volume-writes")),
        (reboot, db("", 0), Some("volume-writes")),
        (reboot, db("db-1", 9), Some("volume-owner")),
        (&[("unplug-node", "node-1", 10, 40)], twice.clone(), Some("one-identity")),
        (&[("unplug-node", "node-1", 10, 40), ("kill-agent", "node-1", 12, 40)], twice, Some("one-identity")),
        (&[], jobs("job-a", 2), Some("job-runs")),
        (reboot, jobs("job-a", 2), None),
        (reboot, jobs("failing-a", 2), None),
        (reboot, jobs("failing-a", 3), Some("job-runs")),
    ];
    for (faults, runs, expected) in cases {
        assert_eq!(
            violated(faults, runs, &Writes::default()),
            Vec::from_iter(*expected),
            "{faults:?} {runs:?}"
        );
    }
}

#[test]
fn writes_are_kept_and_go_on_with_a_quorum() {
    let lost = Writes { lost: vec![Problem::new(20.0, "api-writes", "")], ..Writes::default() };
    let gap = Writes { calls: (10..30).map(|at| call(f64::from(at), true)).collect(), ..Writes::default() };
    let full = ("fill-disk", "server-1", 10, 30);
    let cases: &[(&[Fault], &Writes, Option<&str>)] = &[
        (&[("kill-all-servers", "server-1 server-2 server-3", 10, 19)], &lost, Some("api-writes")),
        (&[("restore", "", 10, 19)], &lost, None),
        (&[full], &gap, Some("api-available")),
        (&[full, ("kill-server", "server-1", 10, 30)], &gap, Some("api-available")),
        (&[full, ("kill-server", "server-2", 10, 30)], &gap, None),
    ];
    for (faults, writes, expected) in cases {
        assert_eq!(violated(faults, &[], writes), Vec::from_iter(*expected), "{faults:?}");
    }
}

#[test]
fn nodes_are_unready_only_without_heartbeats() {
    for (faults, is_allowed) in [
        (&[("unplug-node", "node-1", 10, 30)][..], true),
        (&[("unplug-node", "node-2", 10, 30)], false),
        (&[("kill-agent", "node-1", 10, 30)], false),
        (&[("unplug-server", "server-1", 10, 30)], false),
        (&[SITE, ("pause-uplink", "node-1", -20, 30)], false),
        (&[SITE, ("pause-uplink", "node-1", -30, 30)], true),
    ] {
        let change = Change {
            kind: ChangeKind::NodeNotReady,
            node: "node-1".into(),
            text: String::new(),
            was_stable: true,
        };
        let found = violated_with(faults, &[], &Writes::default(), &[(20.0, change)], &[]);
        assert_eq!(found, Vec::from_iter((!is_allowed).then_some("nodes-ready")), "{faults:?}");
    }
}

#[test]
fn streams_to_a_site_fail_only_within_the_bounds() {
    let forget = ("forget-connections", "node-1", 10, 10);
    for (fault, failed_at, successes, expected) in [
        (forget, 20.0, 3, 0),
        (forget, 35.0, 3, 1),
        (forget, 20.0, 2, 1),
        (("delay-uplink", "node-1", 10, 70), 20.0, 3, 1),
        (("kill-server", "server-1", 10, 70), 80.0, 3, 0),
        (("kill-server", "server-2", 10, 70), 40.0, 3, 1),
    ] {
        let through = |server: &str, call| Call { source: server.into(), ..call };
        let succeeded = SERVERS[..successes].iter().map(|server| through(server, call(99.0, false)));
        let history = History {
            bounds: Bounds { faults: &injected(&[SITE, fault]), hosts: &crate::lab::hosts() },
            runs: &[],
            writes: &Writes::default(),
            changes: &[],
            pod_ends: &PodEnds::new(),
            rounds: &[],
            streams: &Vec::from_iter(succeeded.chain([through("server-1", call(failed_at, true))])),
        };
        assert_eq!(streams::check(&history).len(), expected, "{fault:?} {failed_at}");
    }
}

fn round(rule: &'static str, observation: Observation) -> Round {
    Round { rule, from: 20.0, to: 30.0, observation }
}

#[test]
fn the_user_finds_what_the_manual_promises() {
    let edit = |user: &str| Edit { user: user.into(), before: "old".into(), after: "new".into() };
    let changed = |user: Option<&str>, undone: &str| Observation::Changed {
        made: edit("jane"),
        recorded: user.map(edit),
        undone: Some(undone.into()),
    };
    let deleted =
        |was_accepted, is_intact| Observation::Deleted { path: "/a".into(), was_accepted, is_intact };
    let evicted = |at_once| Observation::Evicted { node: "node-1".into(), at_once };
    let incomplete = || Observation::Restored { missing: vec!["a Secret".into()], is_admitted: false };
    let stuck = || Observation::Unfinished("cannot wait".into());
    let full = ("fill-disk", "server-1", 1, 5);
    let killed = ("kill-server", "server-1", 10, 25);
    let cases = [
        (killed, "history", changed(Some("jane"), "old"), true),
        (killed, "history", changed(Some("john"), "old"), false),
        (killed, "history", changed(None, "new"), false),
        (full, "history", changed(None, "new"), true),
        (full, "history", changed(Some("jane"), "new"), false),
        (("fill-disk", "node-1", 10, 25), "history", changed(None, "new"), false),
        (("step-clock", "server-1", 10, 25), "history", changed(None, "new"), false),
        (("restore", "", 10, 25), "history", changed(None, "new"), true),
        (killed, "protection", deleted(false, true), true),
        (full, "protection", deleted(true, true), false),
        (full, "protection", deleted(false, false), false),
        (killed, "roll-on-change", Observation::Rolled, true),
        (killed, "roll-on-change", stuck(), false),
        (("restore", "", 25, 29), "roll-on-change", stuck(), true),
        (("restore", "", 1, 19), "roll-on-change", stuck(), false),
        (killed, "custom-resources", Observation::Converted { wrong: Vec::new() }, true),
        (killed, "custom-resources", Observation::Converted { wrong: vec!["v1".into()] }, false),
        (killed, "eviction", evicted(false), true),
        (killed, "eviction", evicted(true), false),
        (("kill-container", "node-1", 21, 21), "eviction", evicted(true), true),
        (("kill-container", "node-1", 21, 21), "eviction", stuck(), false),
        (killed, "volume-backups", Observation::BackedUp { synced: 7, restored: Some(7) }, true),
        (killed, "volume-backups", Observation::BackedUp { synced: 7, restored: Some(6) }, false),
        (full, "volume-backups", Observation::BackedUp { synced: 7, restored: None }, false),
        (killed, "volume-backups", stuck(), false),
        (killed, "undo-namespace", incomplete(), false),
        (full, "undo-namespace", incomplete(), true),
    ];
    for (fault, rule, observation, is_allowed) in cases {
        let rounds = [round(rule, observation)];
        let found = violated_with(&[fault], &[], &Writes::default(), &[], &rounds);
        assert_eq!(found, Vec::from_iter((!is_allowed).then_some(rule)), "{fault:?} {rounds:?}");
    }
}

#[test]
fn rows_are_lost_only_with_a_cause_and_a_message() {
    let cut = ("power-cut", "node-1", 22, 24);
    let full = ("fill-disk", "node-1", 22, 24);
    // The fault, the start of the next run, the write that it finds, and whether `undo` has admitted a loss.
    for (fault, start, count, is_admitted, is_allowed) in [
        (cut, 28.0, 7, false, true),
        (cut, 28.0, 6, false, false),
        (cut, 28.0, 0, true, false),
        (full, 28.0, 0, true, true),
        (full, 28.0, 0, false, false),
        (full, 35.0, 0, true, false),
        (("delete-node", "node-1", 22, 24), 28.0, 0, true, true),
        (("fill-disk", "server-1", 1, 5), 28.0, 0, false, true),
        (("restore", "", 22, 24), 35.0, 0, false, true),
    ] {
        let found = Some(Volume { owner: String::new(), count });
        let runs = [
            Run { synced: 7, ..run("shop-1-0", "node-1", 1.0, Some(21.0)) },
            Run { found, ..run("shop-1-0", "node-1", start, None) },
        ];
        let rounds = [round("undo-namespace", Observation::Restored { missing: Vec::new(), is_admitted })];
        let found = violated_with(&[fault], &runs, &Writes::default(), &[], &rounds);
        assert_eq!(
            found,
            Vec::from_iter((!is_allowed).then_some("undo-namespace")),
            "{fault:?} {start} {count}"
        );
    }
}

#[test]
fn a_restore_that_ends_an_undo_excuses_only_the_losses_of_a_full_disk() {
    let runs = [
        Run { synced: 7, ..run("shop-1-0", "node-1", 1.0, Some(21.0)) },
        Run {
            found: Some(Volume { owner: String::new(), count: 0 }),
            ..run("shop-1-0", "node-1", 24.0, None)
        },
    ];
    let rounds = [round("undo-namespace", Observation::Unfinished("cannot undo".into()))];
    for (kind, is_allowed) in [("fill-disk", true), ("kill-agent", false)] {
        let faults = [(kind, "node-1", 20, 22), ("restore", "", 28, 32)];
        let found = violated_with(&faults, &runs, &Writes::default(), &[], &rounds);
        assert_eq!(found.is_empty(), is_allowed, "{kind}: {found:?}");
    }
}
