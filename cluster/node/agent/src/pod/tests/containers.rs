//! Container restarts and their delays.

use super::*;

fn with_rules(pod_policy: &str, container: Value) -> Value {
    let mut c = json!({"name": "a", "image": "i"});
    for (k, v) in container.as_object().unwrap() {
        c[k] = v.clone();
    }
    json!({"restartPolicy": pod_policy, "containers": [c, {"name": "b", "image": "i"}]})
}

#[test]
fn restart_rules_precede_the_containers_policy_and_that_of_the_pod() {
    let rule = |operator: &str, action: &str| json!([{"action": action, "exitCodes": {"operator": operator, "values": [7]}}]);
    let cases = [
        ("Never", json!({}), 7, false),
        ("Always", json!({"restartPolicy": "Never"}), 7, false),
        ("Never", json!({"restartPolicy": "OnFailure"}), 7, true),
        ("Never", json!({"restartPolicy": "OnFailure"}), 0, false),
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rule("In", "Restart")}), 7, true),
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rule("In", "Restart")}), 8, false),
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rule("NotIn", "Restart")}), 8, true),
        (
            "Never",
            json!({"restartPolicy": "Never", "restartPolicyRules": rule("Unknown", "Restart")}),
            8,
            false,
        ),
    ];
    for (policy, container, code, again) in cases {
        let mut w = TestPod::new(with_rules(policy, container.clone()));
        w.exit("a0", code);
        assert_eq!(w.running().contains(&"a"), again, "{policy} {container} {code}");
    }
}

#[test]
fn a_restart_rule_can_restart_all_containers() {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let mut spec = with_rules("Never", json!({"restartPolicy": "Never", "restartPolicyRules": rules}));
    spec["initContainers"] = json!([{"name": "i1", "image": "i"}]);
    let mut w = TestPod::new(spec);
    let restarting = |w: &TestPod| {
        let s = w.status();
        let c = s.condition("AllContainersRestarting").unwrap();
        (c.status.clone(), s.phase.unwrap())
    };
    w.exit("i10", 0);
    assert_eq!((w.running(), restarting(&w)), (vec!["a", "b"], ("False".into(), "Running".into())));
    w.exit("a0", 42);
    assert_eq!((w.stops(), restarting(&w)), (vec!["b0".to_owned()], ("True".into(), "Running".into())));
    w.exit("b0", 137);
    assert_eq!(w.running(), ["i1"], "from the first init container on");
    assert_eq!(restarting(&w).0, "False");
    let b = w.status().container_statuses.unwrap().remove(1);
    assert_eq!(b.last_state.unwrap().terminated.unwrap().reason.as_deref(), Some("RestartingAllContainers"));
    assert_eq!(w.status().condition("Initialized").unwrap().status, "True");
    w.exit("i11", 0);
    assert_eq!(w.running(), ["a", "b"]);
    w.exit("b1", 0);
    w.exit("a1", 0);
    assert_eq!(w.phase(), "Succeeded");
}

#[test]
fn run_time_counts_towards_the_restart_delay_after_a_failed_probe() {
    let spec = json!({"restartPolicy": "OnFailure", "containers": [{"name": "a", "image": "i",
        "livenessProbe": {"exec": {"command": ["x"]}}}]});
    let mut w = TestPod::new(spec);
    // Each instance fails its probe after 15 s and then exits with code 0.
    for (attempt, waits_s) in [(0, 0), (1, 0), (2, 0), (3, 5), (4, 20)] {
        w.now += 15;
        let id = format!("a{attempt}");
        let message = "m".to_owned();
        w.input(Input::Probed { id: id.clone(), kind: ProbeKind::Liveness, healthy: false, message });
        w.exit(&id, 0);
        let wake = next_wake(&w.state).map_or(0, |t| t.as_second() - at(w.now).as_second());
        assert_eq!(wake, waits_s, "{id}");
        w.now += wake;
        w.input(Input::Wake);
        assert_eq!(w.running(), ["a"], "{id}");
    }
}

#[test]
fn changed_images_apply_to_containers_that_have_not_completed() {
    let spec = |init: &str, main: &str| {
        json!({"restartPolicy": "Never", "containers": [{"name": "m", "image": main}],
        "initContainers": [{"name": "i1", "image": init}]})
    };
    let mut w = TestPod::new(spec("i", "i"));
    w.input(Input::Updated(pod(spec("other", "i"))));
    assert_eq!(w.stops(), [""; 0], "a running init container ends by itself");
    w.exit("i10", 0);
    w.input(Input::Updated(pod(spec("third", "other"))));
    assert_eq!(w.stops(), ["m0"]);
    w.exit("m0", 1);
    assert_eq!(w.running(), ["m"], "regardless of the restart policy");
}

#[test]
fn a_pod_can_be_deleted_during_a_post_start_hook() {
    let mut state = PodState::new(pod(one("Always")), at(0));
    for input in [Input::Wake, Input::VolumesReady(Ok(())), Input::SandboxReady(Ok(vec![]))] {
        step(&mut state, input, at(0));
    }
    step(&mut state, Input::Image { container: 0, result: Ok("x".into()) }, at(0));
    let instance = Instance { id: "a0".into(), started_at: at(0), user: None };
    step(
        &mut state,
        Input::PostStartHookStarted { container: 0, attempt: 0, instance: instance.clone() },
        at(1),
    );
    let mut w = TestPod::with_state(state, 2);
    assert_eq!(w.waiting(0).0, "ContainerCreating");
    let gone = deleted(&w.state.pod, 30);
    w.input(Input::Updated(gone));
    assert_eq!(w.stops(), ["a0"]);
    w.exit("a0", 143);
    assert_eq!(w.state.stage, Stage::Finished);
    w.input(Input::Started { container: 0, attempt: 0, result: Ok(instance) });
    assert_eq!(w.state.stage, Stage::Finished, "the hook's end comes too late");
}

#[test]
fn clock_changes_do_not_affect_delays() {
    for hour in [3600, -3600] {
        let by = jiff::SignedDuration::from_secs(hour);
        let mut w = TestPod::new(one("Always"));
        w.exit("a0", 1);
        w.exit("a1", 1);
        w.now += hour;
        super::super::clock::shift(&mut w.state, by);
        assert_eq!(next_wake(&w.state), Some(at(w.now + 10)));
        w.input(Input::Wake);
        assert!(w.running().is_empty(), "not earlier");
        w.now += 10;
        w.input(Input::Wake);
        assert_eq!(w.running(), ["a"], "nor later");
        w.exit("a2", 1);
        assert_eq!(next_wake(&w.state), Some(at(w.now + 20)), "nor is the delay before forgotten");
        w.input(Input::Updated(deleted(&w.state.pod.clone(), 30)));
        assert_eq!(w.state.stage, Stage::Finished);
    }
}

#[test]
fn an_end_from_before_the_clock_was_set_back_does_not_prolong_the_backoff() {
    use crate::pod::state::RestartMode;
    for mode in [RestartMode::ByPolicy, RestartMode::AfterProbe] {
        let mut w = TestPod::new(one("Always"));
        w.input(Input::Exited(ended("a0", 1, w.now + 3600)));
        assert_eq!(w.running(), ["a"], "the first restart has no delay");
        w.state.containers[0].restart = mode;
        w.input(Input::Exited(ended("a1", 1, w.now + 3600)));
        assert_eq!(next_wake(&w.state), Some(at(w.now + 10)));
    }
}

#[test]
fn status_updates_do_not_retry_a_failed_container_creation() {
    let mut state = PodState::new(pod(one("Always")), at(0));
    for input in [Input::Wake, Input::VolumesReady(Ok(())), Input::SandboxReady(Ok(vec![]))] {
        step(&mut state, input, at(0));
    }
    step(&mut state, Input::Image { container: 0, result: Ok("x".into()) }, at(0));
    let failure = StartFailure::NotCreated { reason: "CreateContainerError", message: "no space".into() };
    step(&mut state, Input::Started { container: 0, attempt: 0, result: Err(failure) }, at(0));
    let mut w = TestPod::with_state(state, 1);
    let mut updated = Pod::clone(&w.state.pod);
    updated.status = Some(w.status());
    w.input(Input::Updated(Arc::new(updated.clone())));
    assert_eq!((w.running(), next_wake(&w.state)), (vec![], Some(at(5))));
    updated.metadata.labels = Some([("a".to_owned(), "b".to_owned())].into());
    w.input(Input::Updated(Arc::new(updated)));
    assert_eq!(w.running(), ["a"], "the object itself may have been the cause");
}

#[test]
fn a_start_in_progress_ends_before_a_lost_sandbox_is_replaced() {
    let instance = Instance { id: "late".into(), started_at: at(0), user: None };
    let not_created = StartFailure::NotCreated { reason: "CreateContainerError", message: String::new() };
    for (result, attempt) in [(Ok(instance), 2), (Err(not_created), 1)] {
        let mut pod = TestPod::new(json!({"containers": [{"name": "a", "image": "i"}]}));
        let mut step = |input| step(&mut pod.state, input, at(0));
        // The exit of the container is reported before the loss of its shim.
        step(Input::Exited(ended("a0", 137, 0)));
        let started = step(Input::Image { container: 0, result: Ok("sha256:1".into()) });
        assert_eq!(started, [Effect::Start { container: 0, attempt: 1 }]);
        let effects = step(Input::SandboxLost);
        assert!(effects.iter().all(|effect| matches!(effect, Effect::Event { .. })), "{effects:?}");
        pod.log.clear();
        pod.input(Input::Started { container: 0, attempt: 1, result });
        pod.now = 60;
        pod.input(Input::Wake);
        let is_work =
            |effect: &&Effect| matches!(effect, Effect::CreateSandbox { .. } | Effect::Start { .. });
        let work: Vec<&Effect> = pod.log.iter().filter(is_work).collect();
        assert_eq!(work, [&Effect::CreateSandbox { attempt: 1 }, &Effect::Start { container: 0, attempt }]);
    }
}

#[test]
fn volumes_sandbox_and_containers_start_one_by_one() {
    let instance = Instance { id: "a0".into(), started_at: at(0), user: None };
    let failure = StartFailure::NotCreated { reason: "CreateContainerError", message: String::new() };
    for result in [Ok(instance), Err(failure)] {
        let mut state = PodState::new(pod(with_rules("Always", json!({}))), at(0));
        let mut step = |input| step(&mut state, input, at(0));
        assert_eq!(step(Input::Wake), [Effect::PrepareVolumes]);
        assert_eq!(step(Input::VolumesReady(Ok(()))), [Effect::CreateSandbox { attempt: 0 }]);
        assert_eq!(step(Input::SandboxReady(Ok(vec![]))), [Effect::EnsureImage { container: 0 }]);
        let pulled = Input::Image { container: 0, result: Ok("x".into()) };
        assert_eq!(step(pulled), [Effect::Start { container: 0, attempt: 0 }]);
        if let Ok(instance) = result.clone() {
            assert_eq!(step(Input::PostStartHookStarted { container: 0, attempt: 0, instance }), []);
        }
        assert_eq!(
            step(Input::Started { container: 0, attempt: 0, result }),
            [Effect::EnsureImage { container: 1 }]
        );
    }
}
