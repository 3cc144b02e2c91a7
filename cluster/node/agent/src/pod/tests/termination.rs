//! Pod termination: order of the containers, and their grace periods, as in Kubernetes 1.36.

use super::*;

/// Specification with two sidecars around an init container, and two main containers.
fn pod_with_sidecars(hooks: bool) -> Value {
    let sidecar = |name: &str| {
        let mut c = json!({"name": name, "image": "i", "restartPolicy": "Always"});
        if hooks {
            c["lifecycle"] = json!({"preStop": {"exec": {"command": ["x"]}}});
        }
        c
    };
    json!({"restartPolicy": "Never", "containers": [{"name": "m", "image": "i"}, {"name": "n", "image": "i"}],
        "initContainers": [sidecar("s1"), {"name": "i1", "image": "i"}, sidecar("s2")]})
}

impl TestPod {
    /// The pod of [`pod_with_sidecars`] with all containers running, after a deletion with `grace_s`.
    fn ending(hooks: bool, grace_s: i64) -> TestPod {
        let mut w = TestPod::new(pod_with_sidecars(hooks));
        w.exit("i10", 0);
        assert_eq!(w.running(), ["s1", "s2", "m", "n"]);
        w.input(Input::Updated(deleted(&w.state.pod.clone(), grace_s)));
        w
    }

    /// Stop effects since the last call, with their grace period in seconds.
    fn orders(&mut self) -> Vec<String> {
        let text = |e| match e {
            Effect::Stop { id, grace_s, hook, .. } => {
                Some(format!("{} {id} {grace_s}", if hook { "end" } else { "stop" }))
            }
            Effect::PreStop { id, .. } => Some(format!("hook {id}")),
            _ => None,
        };
        std::mem::take(&mut self.log).into_iter().filter_map(text).collect()
    }

    fn hooked(&mut self, id: &str) {
        self.input(Input::PreStopHookEnded { id: id.into() });
    }
}

#[test]
fn pre_stop_hooks_run_at_once_and_sidecars_stop_last() {
    let mut w = TestPod::ending(true, 30);
    assert_eq!(w.events("Killing"), 4);
    assert_eq!(w.orders(), ["hook s10", "hook s20", "end m0 30", "end n0 30"]);
    assert_eq!(next_wake(&w.state), Some(at(30)));
    w.now = 3;
    w.hooked("s20");
    w.exit("m0", 0);
    assert_eq!(w.orders(), [""; 0], "another main container still runs");
    w.exit("n0", 0);
    assert_eq!(w.orders(), ["stop s20 27"]);
    w.now = 5;
    w.exit("s20", 143);
    assert_eq!(w.orders(), [""; 0], "its own hook still runs");
    w.hooked("s10");
    assert_eq!(w.orders(), ["stop s10 25"]);
    w.exit("s10", 143);
    assert_eq!(w.state.stage, Stage::Finished);
}

#[test]
fn containers_are_killed_when_the_grace_period_ends() {
    let mut w = TestPod::ending(true, 30);
    w.orders();
    w.hooked("s10");
    w.now = 30;
    w.input(Input::Wake);
    assert_eq!(w.orders(), ["stop s10 2", "stop s20 2"], "one waits for its turn, the other for its hook");
    w.hooked("s20");
    assert_eq!((w.orders(), next_wake(&w.state)), (vec![], None));
}

#[test]
fn a_shorter_grace_period_moves_the_stop_times() {
    let mut w = TestPod::ending(false, 30);
    assert_eq!(w.orders(), ["end m0 30", "end n0 30"]);
    w.now = 10;
    w.input(Input::Updated(deleted(&w.state.pod.clone(), 1)));
    assert_eq!(w.orders(), ["stop m0 2", "stop n0 2"]);
    assert_eq!(next_wake(&w.state), Some(at(11)));
    w.now = 11;
    w.input(Input::Wake);
    assert_eq!(w.orders(), ["stop s10 2", "stop s20 2"]);
}

#[test]
fn sidecars_that_did_not_run_are_skipped() {
    let mut spec = pod_with_sidecars(false);
    spec["initContainers"]
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "s3", "image": "i", "restartPolicy": "Always"}));
    let mut w = TestPod::new(spec);
    w.exit("i10", 0);
    w.exit("s20", 1);
    w.exit("s21", 1);
    assert_eq!(w.running(), ["s1", "s3", "m", "n"], "one waits for its next start");
    w.input(Input::Updated(deleted(&w.state.pod.clone(), 30)));
    w.exit("m0", 0);
    w.orders();
    w.exit("n0", 0);
    assert_eq!(w.orders(), ["stop s10 30", "stop s30 30"]);
}

#[test]
fn a_sidecar_that_ends_early_does_not_change_the_stop_order() {
    let mut spec = pod_with_sidecars(false);
    spec["initContainers"]
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "s3", "image": "i", "restartPolicy": "Always"}));
    let mut w = TestPod::new(spec);
    w.exit("i10", 0);
    w.input(Input::Updated(deleted(&w.state.pod.clone(), 30)));
    w.exit("s20", 0);
    w.exit("m0", 0);
    w.orders();
    w.exit("n0", 0);
    assert_eq!(w.orders(), ["stop s30 30"]);
    w.exit("s30", 0);
    assert_eq!(w.orders(), ["stop s10 30"]);
}

#[test]
fn sidecars_do_not_wait_for_init_and_ephemeral_containers() {
    let mut w = TestPod::new(pod_with_sidecars(false));
    assert_eq!(w.running(), ["s1", "i1"]);
    w.input(Input::Updated(deleted(&w.state.pod.clone(), 30)));
    assert_eq!(w.orders(), ["end i10 30", "stop s10 30"]);
}

#[test]
fn fenced_pods_stop_in_order_within_their_grace_period() {
    let mut w = TestPod::new(pod_with_sidecars(true));
    w.exit("i10", 0);
    w.input(Input::Fenced { grace_s: 30 });
    assert_eq!(w.orders(), ["hook s10", "hook s20", "stop m0 30", "stop n0 30"]);
    assert_eq!(next_wake(&w.state), Some(at(30)));
    w.now = 30;
    w.input(Input::Wake);
    assert_eq!(w.orders(), ["stop s10 2", "stop s20 2"]);

    let mut w = TestPod::ending(true, 30);
    w.orders();
    w.input(Input::Fenced { grace_s: 1 });
    assert_eq!(w.orders(), ["stop m0 1", "stop n0 1"], "a longer termination is shortened");
    assert_eq!(next_wake(&w.state), Some(at(1)));

    let mut late = PodState::new(pod(one("Always")), at(0));
    for input in [Input::Wake, Input::VolumesReady(Ok(())), Input::SandboxReady(Ok(vec![]))] {
        step(&mut late, input, at(0));
    }
    step(&mut late, Input::Image { container: 0, result: Ok("x".into()) }, at(0));
    step(&mut late, Input::Fenced { grace_s: 1 }, at(0));
    let instance = Instance { id: "a0".into(), started_at: at(0), user: None };
    let mut w = TestPod::with_state(late, 1);
    w.input(Input::Started { container: 0, attempt: 0, result: Ok(instance) });
    assert_eq!(w.orders(), ["stop a0 0"], "one that comes to run now is killed at once");
}

#[test]
fn a_failed_cleanup_is_repeated_and_a_pod_with_claims_ends_only_after_it() {
    let mut spec = one("Never");
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "gpu"}]);
    let mut pod = TestPod::new(spec);
    let id = format!("{}0", pod.running()[0]);
    step(&mut pod.state, Input::Exited(ended(&id, 0, 0)), at(0));
    pod.input(Input::CleanedUp(Err("the driver restarts".to_owned())));
    assert_ne!(pod.phase(), "Succeeded");
    assert!(crate::pod::state_machine::next_wake(&pod.state).is_some_and(|wake| wake <= at(10)));
    pod.now = 10;
    pod.input(Input::Wake);
    assert_eq!(pod.phase(), "Succeeded");
}

/// Returns a running pod that the API shows as ready, after its deletion with `grace_s` and a `change`.
fn deleted_while_ready(grace_s: i64, change: impl FnOnce(&mut Pod)) -> TestPod {
    let mut w = TestPod::new(one("Always"));
    let mut pod = Pod::clone(&deleted(&w.state.pod, grace_s));
    pod.status = Some(w.status());
    change(&mut pod);
    w.input(Input::Updated(Arc::new(pod)));
    w
}

#[test]
fn only_ready_pods_wait_for_proxies_and_keep_most_of_their_grace_period() {
    fn annotate(pod: &mut Pod, value: &str) {
        pod.metadata.annotations = Some([(api::annotations::WAIT_FOR_PROXIES.into(), value.into())].into());
    }
    let limit_ms = |grace_s, change: fn(&mut Pod)| {
        let w = deleted_while_ready(grace_s, change);
        let limit = w.log.iter().find_map(|effect| match effect {
            Effect::WaitForProxies { limit } => Some(limit.as_millis()),
            _ => None,
        });
        assert_eq!(w.stops().is_empty(), limit.is_some());
        limit
    };
    let limits = [0, 1, 6, 30, i64::MAX].map(|grace_s| limit_ms(grace_s, |_| {}));
    assert_eq!(limits, [None, Some(333), Some(2000), Some(10_000), Some(10_000)]);
    assert_eq!(limit_ms(30, |pod| annotate(pod, "true")), Some(10_000));
    assert_eq!(limit_ms(30, |pod| annotate(pod, "false")), None);
    assert_eq!(limit_ms(30, |pod| pod.status = None), None);
}

#[test]
fn the_wait_for_proxies_ends_and_counts_towards_the_grace_period() {
    let waiting = || deleted_while_ready(30, |_| {});
    assert_eq!((next_wake(&waiting().state), waiting().ready()), (Some(at(10)), true));
    let failure =
        PodFailure { reason: "Evicted".into(), message: String::new(), cause: FailureCause::OwnLimit };
    let table: [(i64, Input, &[&str]); 8] = [
        (4, Input::Wake, &[]),
        (10, Input::Wake, &["end a0 20"]),
        (4, Input::ProxyWaitEnded, &["end a0 26"]),
        (4, Input::Removed, &["end a0 26"]),
        (4, Input::Updated(deleted(&waiting().state.pod, 3)), &["end a0 3"]),
        (4, Input::Terminate { failure, grace_s: Some(2) }, &["end a0 2"]),
        (4, Input::Fenced { grace_s: 1 }, &["stop a0 1"]),
        (4, Input::Exited(ended("a0", 1, 4)), &[]),
    ];
    for (now, input, expected) in table {
        let mut w = waiting();
        let case = format!("{input:?}");
        let has_exited = matches!(input, Input::Exited(_));
        w.now = now;
        w.input(input);
        assert_eq!(w.orders(), expected, "{case}");
        assert_eq!(w.state.stage == Stage::Finished, has_exited, "{case}");
        w.input(Input::ProxyWaitEnded);
        assert!(expected.is_empty() || w.orders().is_empty(), "stopped twice: {case}");
    }
}

#[test]
fn a_job_that_fencing_interrupts_has_not_succeeded() {
    for policy in ["OnFailure", "Never"] {
        let mut w = TestPod::new(one(policy));
        w.input(Input::Fenced { grace_s: 1 });
        w.exit("a0", 0);
        w.input(Input::Unfenced);
        assert_eq!(
            (w.phase().as_str(), w.status().reason.as_deref()),
            ("Failed", Some("Fenced")),
            "{policy}"
        );
    }
}

#[test]
fn init_containers_run_again_after_the_kill_of_a_pod_that_was_adopted_as_fenced() {
    let mut w = TestPod::new(json!({"containers": [{"name": "m"}], "initContainers": [{"name": "i"}]}));
    w.exit("i0", 0);
    w.state.fenced = true;
    w.state.stage = crate::pod::state::Stage::Starting;
    w.state.sandbox = crate::pod::state::SetupStep::Idle;
    w.input(Input::SandboxLost);
    w.input(Input::Unfenced);
    assert_eq!(w.running(), ["i"]);
}

#[test]
fn a_job_that_finished_while_the_agent_hung_has_succeeded() {
    let mut w = TestPod::new(one("Never"));
    w.now = 20;
    w.input(Input::Fenced { grace_s: 1 });
    w.input(Input::Exited(ended("a0", 0, 10)));
    assert_eq!(w.phase(), "Succeeded");
}

#[test]
fn a_restored_pod_is_not_replaced_before_its_successor_has_ended() {
    let before = TestPod::new(one("Always"));
    let known = Arc::new(Pod { status: Some(before.status()), ..Pod::clone(&before.state.pod) });
    let gone = deleted(&known, 30);
    for first_seen in [known, gone.clone()] {
        let (state, _) = adopt(first_seen, None, vec![], at(50));
        let mut w = TestPod::with_state(PodState { fenced: true, awaits_successor: true, ..state }, 50);
        w.input(Input::Wake);
        w.input(Input::Updated(gone.clone()));
        assert!(!w.log.contains(&Effect::DeleteFromApi));
        assert!(!matches!(w.phase().as_str(), "Failed" | "Succeeded"));

        let mut forced = TestPod::with_state(w.state.clone(), 50);
        forced.input(Input::Removed);
        assert_eq!(forced.state.stage, Stage::Gone, "a forced deletion does not wait");

        w.input(Input::SuccessorEnded);
        assert_eq!(w.log.last(), Some(&Effect::DeleteFromApi));
        assert_eq!(w.phase(), "Failed");
    }
}
