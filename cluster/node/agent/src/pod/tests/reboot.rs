//! Loss of volumes, of the sandbox and of the runtime's records.

use super::*;

/// Returns the pod as the API has it.
fn reported(w: &TestPod) -> Arc<Pod> {
    Arc::new(Pod { status: Some(w.status()), ..Pod::clone(&w.state.pod) })
}

#[test]
fn a_container_waits_for_a_lost_volume_and_the_others_continue() {
    let mut w = TestPod::new(json!({"containers": [{"name": "a"}, {"name": "b"}, {"name": "looping"}]}));
    w.exit("looping0", 1);
    w.exit("looping1", 1);
    step(&mut w.state, Input::Exited(ended("a0", 1, 0)), at(0));
    step(&mut w.state, Input::Image { container: 0, result: Ok("i".into()) }, at(0));
    w.input(Input::Started {
        container: 0,
        attempt: 1,
        result: Err(StartFailure::VolumeLost("gone".into())),
    });
    assert_eq!((w.running(), w.events("FailedMount"), w.stops().len()), (vec!["b"], 1, 0));
    assert_eq!(step(&mut w.state, Input::Wake, at(60)), [Effect::PrepareVolumes]);
    assert_eq!(
        next_wake(&w.state),
        None,
        "the delay of a container is no reason to wake while it cannot start"
    );
    w.now = 60;
    w.input(Input::VolumesReady(Ok(())));
    assert_eq!((w.running(), w.state.containers[0].attempt), (vec!["a", "b", "looping"], 1));
}

#[test]
fn init_containers_run_in_a_new_sandbox_also_after_a_restart_of_the_agent() {
    let mut w = TestPod::new(json!({"containers": [{"name": "m"}], "initContainers": [{"name": "i"}]}));
    w.exit("i0", 0);
    let mut w = TestPod::with_state(adopt(reported(&w), Some(1), Vec::new(), at(50)).0, 50);
    w.input(Input::Wake);
    assert_eq!(w.running(), ["i"]);
    w.exit("i1", 0);
    assert_eq!(w.running(), ["m"]);
}

#[test]
fn the_api_replaces_records_that_a_power_failure_has_reverted() {
    let after_boot = |w: &TestPod| {
        let state = ObservedState::Exited(ended("a0", 137, 50));
        let seen = Observed { name: "a".into(), attempt: 0, image_id: "x".into(), state };
        let mut w = TestPod::with_state(adopt(reported(w), None, vec![seen], at(50)).0, 50);
        w.input(Input::Wake);
        w
    };
    let spec = json!({"restartPolicy": "OnFailure", "containers": [{"name": "a"}, {"name": "b"}]});
    let mut completed = TestPod::new(spec.clone());
    completed.exit("a0", 0);
    assert_eq!(after_boot(&completed).running(), ["b"], "a completed container does not run again");
    let mut restarted = TestPod::new(spec);
    restarted.exit("a0", 1);
    assert_eq!(after_boot(&restarted).state.containers[0].attempt, 2);
}

#[test]
fn a_pod_that_never_restarts_gets_no_second_sandbox() {
    let spec =
        json!({"restartPolicy": "Never", "containers": [{"name": "m"}], "initContainers": [{"name": "i"}]});
    for (has_completed, is_reboot) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut w = TestPod::new(spec.clone());
        if has_completed {
            // The image of the main container is still being pulled.
            step(&mut w.state, Input::Exited(ended("i0", 0, 0)), at(0));
        }
        w.log.clear();
        if is_reboot {
            w = TestPod::with_state(adopt(reported(&w), None, Vec::new(), at(50)).0, 50);
        }
        w.input(if is_reboot { Input::Wake } else { Input::SandboxLost });
        let starts = |e: &Effect| matches!(e, Effect::CreateSandbox { .. } | Effect::Start { .. });
        assert!(!w.log.iter().any(starts), "{:?}", w.log);
        assert_eq!((w.phase().as_str(), w.state.stage), ("Failed", Stage::Finished));
        assert_eq!(w.status().reason.as_deref(), has_completed.then_some("SandboxLost"));
    }
}

#[test]
fn a_pod_that_never_restarts_keeps_its_result_and_gets_a_sandbox_before_its_first_container() {
    let after_boot = |w: &TestPod| {
        let mut w = TestPod::with_state(adopt(reported(w), None, Vec::new(), at(50)).0, 50);
        w.input(Input::Wake);
        w
    };
    assert_eq!(after_boot(&TestPod::with_state(PodState::new(pod(one("Never")), at(0)), 0)).running(), ["a"]);
    let mut completed = TestPod::new(one("Never"));
    completed.exit("a0", 0);
    assert_eq!(after_boot(&completed).phase(), "Succeeded");
}
