//! Pod status.

use super::*;

#[test]
fn containers_that_never_ran_do_not_count_as_succeeded() {
    let state = |s: &k8s_openapi::api::core::v1::ContainerStatus| {
        let state = s.state.clone().unwrap();
        match (state.terminated, state.waiting) {
            (Some(t), _) => format!("{} {}", t.reason.unwrap_or_default(), t.exit_code),
            (_, Some(w)) => w.reason.unwrap_or_default(),
            _ => "running".to_owned(),
        }
    };
    let init = json!([{"name": "i1", "image": "i"}, {"name": "i2", "image": "i"}]);
    let cases = [
        (Value::Null, None, "ContainerStatusUnknown 137"),
        (init.clone(), None, "ContainerStatusUnknown 137 PodInitializing PodInitializing"),
        (init, Some("i10"), "Error 1 PodInitializing PodInitializing"),
    ];
    for (init, exit, expected) in cases {
        let mut spec = one("Never");
        spec["initContainers"] = init.clone();
        let mut w = match exit {
            Some(_) => TestPod::new(spec),
            None => TestPod::with_state(PodState::new(pod(spec), at(0)), 0),
        };
        match exit {
            Some(id) => w.exit(id, 1),
            None => w.input(Input::Updated(deleted(&w.state.pod, 30))),
        }
        let s = w.status();
        let all = s.init_container_statuses.iter().chain(&s.container_statuses).flatten();
        assert_eq!(all.map(state).collect::<Vec<_>>().join(" "), expected, "{init}");
        assert_eq!(s.phase.as_deref(), Some("Failed"));
    }
}

#[test]
fn a_terminating_pod_is_not_ready_and_not_failed_yet() {
    let mut spec = one("Always");
    spec["activeDeadlineSeconds"] = json!(100);
    let mut w = TestPod::new(spec.clone());
    w.now = 50;
    // The deadline is shortened while the pod runs.
    spec["activeDeadlineSeconds"] = json!(20);
    w.input(Input::Updated(pod(spec)));
    assert_eq!((w.phase().as_str(), w.ready()), ("Running", false));
    assert_eq!(w.events("DeadlineExceeded"), 1);
    w.exit("a0", 143);
    let s = w.status();
    assert_eq!((s.phase.as_deref(), s.reason.as_deref()), (Some("Failed"), Some("DeadlineExceeded")));
}

#[test]
fn container_resources_are_reported_as_applied() {
    let resources = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "200m"}});
    let mut w = TestPod::new(json!({"containers": [
        {"name": "a", "image": "i", "resources": resources}, {"name": "b", "image": "i"}],
        "initContainers": [{"name": "i1", "image": "i"}]}));
    assert_eq!(w.status().container_statuses.unwrap()[0].resources, None);
    w.exit("i10", 0);
    let s = w.status();
    let list = serde_json::to_value(s.container_statuses.unwrap()).unwrap();
    assert_eq!((&list[0]["resources"], &list[1]["resources"]), (&resources, &json!({})));
    assert_eq!(list[0]["allocatedResources"], json!({"cpu": "100m"}));
    assert_eq!(serde_json::to_value(s.resources).unwrap(), json!({"requests": {"cpu": "100m"}}));
}

#[test]
fn restarting_containers_do_not_end_the_pod_phase() {
    let mut w = TestPod::new(one("Never"));
    let mut changed = one("Never");
    changed["containers"][0]["image"] = json!("other");
    step(&mut w.state, Input::Updated(pod(changed)), at(1));
    // The pull of the next instance's image has no result yet.
    step(&mut w.state, Input::Exited(ended("a0", 0, 1)), at(1));
    assert_eq!(w.state.containers[0].run, Run::Pulling);
    let c = w.status().container_statuses.unwrap().remove(0);
    assert_eq!(c.state.unwrap().waiting.unwrap().reason.as_deref(), Some("ContainerCreating"));
    assert_eq!(c.last_state.unwrap().terminated.unwrap().exit_code, 0);
    assert_eq!(w.phase(), "Running");
}

#[test]
fn a_container_that_is_being_created_has_the_status_of_a_kubelet() {
    let mount = json!({"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": "IfPossible"});
    let main = json!({"name": "a", "volumeMounts": [mount]});
    let mut w = TestPod::new(json!({"containers": [main], "initContainers": [{"name": "i"}]}));
    step(&mut w.state, Input::Exited(ended("i0", 0, 0)), at(0));
    step(&mut w.state, Input::Image { container: 1, result: Ok("x".into()) }, at(0));
    assert_eq!(w.waiting(0).0, "PodInitializing");
    let status = w.status().container_statuses.unwrap().remove(0);
    assert_eq!(status.image_id, "");
    assert_eq!(status.volume_mounts.unwrap()[0].recursive_read_only.as_deref(), Some("Enabled"));
}

#[test]
fn an_ended_container_keeps_its_user() {
    let mut w = TestPod::new(one("Never"));
    let user = Some(runtime::ContainerUser { uid: 7, ..Default::default() });
    w.input(Input::Exited(Terminated { user, ..ended("a0", 0, 0) }));
    let status = w.status().container_statuses.unwrap().remove(0);
    assert_eq!(status.user.unwrap().linux.unwrap().uid, 7);
}
