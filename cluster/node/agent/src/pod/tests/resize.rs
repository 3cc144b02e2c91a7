//! In-place resize.

use super::*;

fn spec(cpu: &str, policy: Value) -> Value {
    json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "i", "resizePolicy": policy,
        "resources": {"requests": {"cpu": cpu, "memory": "1Mi"}}}]})
}

fn resized(w: &TestPod, spec: Value, generation: i64) -> Arc<Pod> {
    let mut pod = Pod::clone(&pod(spec));
    pod.metadata.generation = Some(generation);
    pod.status = Some(w.status());
    Arc::new(pod)
}

/// CPU of `resources` and of `allocatedResources`.
fn cpu(w: &TestPod) -> (String, String) {
    let c = w.status().container_statuses.unwrap().remove(0);
    let of = |list: Option<std::collections::BTreeMap<String, _>>| -> String {
        let q: k8s_openapi::apimachinery::pkg::api::resource::Quantity = list.unwrap().remove("cpu").unwrap();
        q.0
    };
    (of(c.resources.unwrap().requests), of(c.allocated_resources))
}

fn notes(w: &TestPod) -> Vec<(String, Option<String>, Option<i64>)> {
    let all = w.status().conditions.unwrap().into_iter().filter(|c| c.type_.starts_with("PodResize"));
    all.map(|c| (c.type_, c.reason, c.observed_generation)).collect()
}

#[test]
fn allocated_resources_are_applied_in_place_unless_a_restart_is_required() {
    let restart = |name: &str| json!([{"resourceName": name, "restartPolicy": "RestartContainer"}]);
    for (policy, restarted) in [(Value::Null, false), (restart("memory"), false), (restart("cpu"), true)] {
        let mut w = TestPod::new(spec("1", policy.clone()));
        let newer = resized(&w, spec("2", policy.clone()), 2);
        w.input(Input::Updated(newer));
        assert_eq!(w.stops().is_empty(), !restarted, "{policy}");
        if restarted {
            assert_eq!(notes(&w).len(), 1, "in progress while the old instance ends");
            w.exit("a0", 0);
            assert_eq!(w.running(), ["a"], "regardless of the restart policy");
        }
        assert_eq!(cpu(&w), ("2".into(), "2".into()), "{policy}");
        assert_eq!(w.status().container_statuses.unwrap()[0].restart_count, i32::from(restarted));
        assert_eq!((notes(&w), w.status().observed_generation), (vec![], Some(2)));
        assert_eq!((w.events("ResizeStarted"), w.events("ResizeCompleted")), (1, 1));
    }
}

#[test]
fn pod_level_limits_are_applied_to_unchanged_containers() {
    let limited = |cpu: &str| {
        let mut spec = spec("1", Value::Null);
        spec["resources"] = json!({"limits": {"cpu": cpu}});
        spec
    };
    let mut w = TestPod::new(limited("2"));
    let newer = resized(&w, limited("3"), 2);
    w.input(Input::Updated(newer));
    assert!(w.log.contains(&Effect::Resize { containers: vec![(0, "a0".into())] }), "{:?}", w.log);
    assert_eq!((w.stops().len(), w.events("ResizeCompleted")), (0, 1));
    w.cgroup_update = Err("busy".into());
    let newer = resized(&w, limited("4"), 3);
    w.input(Input::Updated(newer));
    assert_eq!(w.status().resources.unwrap().limits.unwrap()["cpu"].0, "3", "the limit in force");
}

/// Returns a pod with pod-level limits, whose container has to be restarted for another CPU limit.
fn pod_level(limits: Value, own_limits: Value) -> Value {
    let mut spec = spec("1", json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]));
    spec["resources"] = json!({"limits": limits});
    spec["containers"][0]["resources"]["limits"] = own_limits;
    spec
}

#[test]
fn changes_of_inherited_limits_follow_the_resize_policy() {
    for (limits, own_limits, restarts) in [
        (json!({"cpu": "3", "memory": "2Mi"}), Value::Null, 1),
        (json!({"cpu": "2", "memory": "3Mi"}), Value::Null, 0),
        (json!({"cpu": "3", "memory": "2Mi"}), json!({"cpu": "1"}), 0),
    ] {
        let mut w = TestPod::new(pod_level(json!({"cpu": "2", "memory": "2Mi"}), own_limits.clone()));
        let newer = resized(&w, pod_level(limits.clone(), own_limits.clone()), 2);
        w.input(Input::Updated(newer));
        if restarts > 0 {
            w.exit("a0", 0);
        }
        let count = w.status().container_statuses.unwrap()[0].restart_count as usize;
        assert_eq!((w.stops().len(), count), (restarts, restarts), "{limits} {own_limits}");
        assert_eq!((w.running().len(), notes(&w), w.events("ResizeCompleted")), (1, vec![], 1));
    }
}

/// Returns the pod as a new agent finds it, with the newest version of the object.
fn adopted(newest: Arc<Pod>, status: Option<k8s_openapi::api::core::v1::PodStatus>) -> TestPod {
    let known = Pod { status, ..Pod::clone(&newest) };
    let running = Instance { id: "a0".into(), started_at: at(0), user: None };
    let seen = Observed {
        name: "a".into(),
        attempt: 0,
        image_id: "x".into(),
        state: ObservedState::Running(running),
    };
    TestPod::with_state(adopt(Arc::new(known), Some(0), vec![seen], at(50)).0, 50)
}

#[test]
fn a_new_agent_restarts_containers_only_if_the_pod_level_limit_has_changed() {
    let limited = |cpu: &str| {
        let mut spec = pod_level(json!({"cpu": cpu}), json!({"memory": "1Mi"}));
        spec["overhead"] = json!({"cpu": "250m"});
        spec
    };
    // Static pods have no status.
    for (cpu, has_status, restarts) in [("2", true, 0), ("3", true, 1), ("2", false, 0)] {
        let w = TestPod::new(limited("2"));
        let mut again = adopted(resized(&w, limited(cpu), 2), has_status.then(|| w.status()));
        assert_eq!(again.state.resize.requested.is_some(), restarts > 0, "{cpu}");
        again.input(Input::Wake);
        again.input(Input::ResizeDecided { generation: Some(2), result: Ok(()) });
        assert_eq!(again.stops().len(), restarts, "{cpu}");
    }
}

#[test]
fn deferred_resizes_keep_the_current_resources() {
    let mut w = TestPod::new(spec("1", Value::Null));
    w.resize = Err("Node didn't have enough resource: cpu".into());
    for _ in 0..2 {
        let newer = resized(&w, spec("9", Value::Null), 2);
        w.input(Input::Updated(newer));
        assert_eq!(cpu(&w), ("1".into(), "1".into()));
        assert_eq!(notes(&w), [("PodResizePending".into(), Some("Deferred".into()), Some(2))]);
    }
    assert_eq!((w.events("ResizeDeferred"), w.status().observed_generation), (1, Some(2)));
    w.input(Input::ResizeDecided { generation: Some(1), result: Ok(()) });
    assert_eq!(cpu(&w).1, "1", "an answer to another question");
    w.input(Input::ResizeDecided { generation: Some(2), result: Ok(()) });
    assert_eq!((cpu(&w), notes(&w)), (("9".into(), "9".into()), vec![]));
}

#[test]
fn an_undecided_resize_is_not_observed_yet() {
    let w = TestPod::new(spec("1", Value::Null));
    let newer = resized(&w, spec("2", Value::Null), 2);
    let mut state = w.state.clone();
    let before = w.status();
    assert_eq!(step(&mut state, Input::Updated(newer), at(1)), [Effect::RequestResize]);
    let s = status::generate(&state, &[], &before, at(1));
    assert_eq!(s.observed_generation, Some(1));
    assert_eq!(s.condition("Ready").unwrap().observed_generation, Some(1));
}

#[test]
fn failed_resizes_are_reported_and_retried() {
    let mut w = TestPod::new(spec("1", Value::Null));
    w.cgroup_update = Err("cannot decrease memory limits".into());
    let newer = resized(&w, spec("2", Value::Null), 2);
    w.input(Input::Updated(newer));
    assert_eq!(notes(&w), [("PodResizeInProgress".into(), Some("Error".into()), Some(2))]);
    assert_eq!(cpu(&w), ("1".into(), "2".into()), "allocated, but not applied");
    assert_eq!(next_wake(&w.state), Some(at(10)));
    w.cgroup_update = Ok(());
    w.now = 10;
    w.input(Input::Wake);
    assert_eq!((cpu(&w), notes(&w)), (("2".into(), "2".into()), vec![]));
    assert_eq!(next_wake(&w.state), None);
}

#[test]
fn allocated_resources_survive_a_restart_of_the_agent() {
    let mut w = TestPod::new(spec("1", Value::Null));
    w.resize = Err("no room".into());
    let newer = resized(&w, spec("9", Value::Null), 2);
    w.input(Input::Updated(newer.clone()));
    let mut again = adopted(newer, Some(w.status()));
    again.resize = w.resize.clone();
    again.input(Input::Wake);
    assert_eq!((cpu(&again), notes(&again)), (cpu(&w), notes(&w)));
    again.input(Input::ResizeDecided { generation: Some(2), result: Ok(()) });
    assert_eq!(cpu(&again), ("9".into(), "9".into()));
}
