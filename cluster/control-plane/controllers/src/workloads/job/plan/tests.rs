use super::{
    create::INDEX_VARIABLE,
    indexes::{Failures, INDEX_KEY, format_indexes, index_of, parse_indexes},
    policy::{Action, on_failure, on_success},
    *,
};
use crate::{
    common::{
        objects::name,
        pods::{BURST_REPLICAS, TRACKING_FINALIZER},
    },
    testing::{START, at, object, pod},
};
use api::accessors::Annotated;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn job(spec: Value, status: Value) -> Job {
    let mut value = json!({
        "metadata": { "name": "sum", "namespace": "ns", "uid": "job-uid" },
        "spec": { "selector": { "matchLabels": { "app": "web" } }, "completions": 1, "parallelism": 1,
            "template": { "metadata": { "labels": { "app": "web" } },
                "spec": { "containers": [{ "name": "c" }], "restartPolicy": "Never" } } },
        "status": status,
    });
    for (key, part) in spec.as_object().unwrap() {
        value["spec"][key] = part.clone();
    }
    object(value)
}

fn member(name: &str, phase: &str, tracked: bool) -> Arc<Pod> {
    let mut pod = (*pod(name, json!({ "owner": "job-uid", "kind": "Job", "phase": phase }))).clone();
    pod.metadata.finalizers = tracked.then(|| vec![TRACKING_FINALIZER.to_owned()]);
    Arc::new(pod)
}

fn indexed(index: i32, phase: &str) -> Arc<Pod> {
    let mut pod = (*member(&format!("p{index}"), phase, true)).clone();
    pod.metadata.annotations.get_or_insert_default().insert(INDEX_KEY.into(), index.to_string());
    Arc::new(pod)
}

fn decide(job: &Job, pods: &[Arc<Pod>], seconds: i64) -> Plan {
    plan(job, pods, &mut RecentFailures::default(), at(seconds)).unwrap()
}

fn names(pods: &[Arc<Pod>]) -> Vec<&str> {
    pods.iter().map(|pod| name(&pod.metadata)).collect()
}

fn conditions(plan: &Plan) -> Vec<String> {
    let status = plan.status.as_ref().unwrap();
    status
        .conditions
        .iter()
        .flatten()
        .map(|c| format!("{}={}:{}", c.type_, c.status, c.reason.as_deref().unwrap()))
        .collect()
}

#[test]
fn from_the_first_pod_to_completion() {
    let new = job(json!({ "completions": 3, "parallelism": 2 }), json!({}));
    let plan = decide(&new, &[], 0);
    assert_eq!(plan.create.len(), 2);
    assert_eq!(plan.create[0].metadata.finalizers.as_deref(), Some(&[TRACKING_FINALIZER.to_owned()][..]));
    assert_eq!(plan.status.as_ref().unwrap().start_time, time(at(0)));

    // One succeeded: it is recorded and released; one more pod may run in parallel with the other.
    let running = job(json!({ "completions": 3, "parallelism": 2 }), json!({ "startTime": START }));
    let plan = decide(&running, &[member("a", "Succeeded", true), member("b", "Running", true)], 1);
    let status = plan.status.as_ref().unwrap();
    assert_eq!(
        status.uncounted_terminated_pods.as_ref().unwrap().succeeded.as_deref(),
        Some(&["a-uid".to_owned()][..])
    );
    assert_eq!((names(&plan.release), plan.create.len(), status.succeeded), (vec!["a"], 1, None));

    // It was released: its uid is replaced by an increased count. Nothing is counted twice.
    let recorded = json!({ "startTime": START, "uncountedTerminatedPods": { "succeeded": ["a-uid"] } });
    let running = job(json!({ "completions": 3, "parallelism": 2 }), recorded);
    let plan = decide(
        &running,
        &[member("a", "Succeeded", false), member("b", "Running", true), member("c", "Running", true)],
        2,
    );
    let status = plan.status.as_ref().unwrap();
    assert_eq!((status.succeeded, status.active, plan.create.len()), (Some(1), Some(2), 0));

    let last = job(json!({}), json!({ "startTime": START }));
    let plan = decide(&last, &[member("a", "Succeeded", true)], 3);
    assert_eq!(
        conditions(&plan),
        ["SuccessCriteriaMet=True:CompletionsReached", "Complete=True:CompletionsReached"]
    );
    assert_eq!(plan.status.as_ref().unwrap().completion_time, time(at(3)));
    assert_eq!(plan.events[0].1, "Completed");
}

#[test]
fn failures_are_retried_with_delay_and_limit() {
    let one = job(json!({ "backoffLimit": 1 }), json!({ "startTime": START }));
    let plan = decide(&one, &[member("a", "Failed", true)], 4);
    assert_eq!((plan.create.len(), plan.again_after), (0, Some(Duration::from_secs(6))));
    assert_eq!(decide(&one, &[member("a", "Failed", true)], 10).create.len(), 1);
    let two = [member("a", "Failed", true), member("b", "Failed", true)];
    assert_eq!(
        conditions(&decide(&one, &two, 30)),
        ["FailureTarget=True:BackoffLimitExceeded", "Failed=True:BackoffLimitExceeded"]
    );
    // Running pods are deleted first.
    let three = [two[0].clone(), two[1].clone(), member("c", "Running", true)];
    let plan = decide(&one, &three, 30);
    assert_eq!((conditions(&plan).len(), names(&plan.delete)), (1, vec!["c"]));
}

#[test]
fn deadlines_and_suspension() {
    let limited = job(json!({ "activeDeadlineSeconds": 5 }), json!({ "startTime": START }));
    let running = [member("a", "Running", true)];
    assert_eq!(decide(&limited, &running, 2).again_after, Some(Duration::from_secs(3)));
    assert_eq!(conditions(&decide(&limited, &running, 5)), ["FailureTarget=True:DeadlineExceeded"]);
    let endless = job(json!({ "activeDeadlineSeconds": i64::MAX }), json!({ "startTime": START }));
    assert_eq!(decide(&endless, &running, 0).again_after, Some(api::formats::duration::LONGEST));
    let suspended = job(json!({ "suspend": true }), json!({ "startTime": START }));
    let plan = decide(&suspended, &running, 2);
    assert_eq!(
        (conditions(&plan), names(&plan.delete)),
        (vec!["Suspended=True:JobSuspended".to_owned()], vec!["a"])
    );
    assert_eq!(plan.status.unwrap().start_time, None);
}

#[test]
fn every_index_runs_once() {
    let spec = json!({ "completions": 4, "parallelism": 2, "completionMode": "Indexed" });
    let new = decide(&job(spec.clone(), json!({})), &[], 0);
    let created: Vec<_> = new.create.iter().filter_map(index_of).collect();
    assert_eq!(created, [0, 1]);
    let first = new.create[0].spec.as_ref().unwrap();
    assert_eq!(
        (first.hostname.as_deref(), first.containers[0].env.as_ref().unwrap()[0].name.as_str()),
        (Some("sum-0"), INDEX_VARIABLE)
    );
    let plan = decide(
        &job(spec, json!({ "startTime": START })),
        &[indexed(0, "Running"), indexed(1, "Succeeded")],
        1,
    );
    let status = plan.status.unwrap();
    assert_eq!((status.completed_indexes.as_deref(), status.succeeded), (Some("1"), Some(1)));
    assert_eq!(plan.create.iter().filter_map(index_of).collect::<Vec<_>>(), [2]);
}

#[test]
fn superfluous_indexes_are_deleted_first() {
    let twin = Arc::new(Pod {
        metadata: kube::api::ObjectMeta {
            name: Some("a-twin".into()),
            uid: Some("a-twin-uid".into()),
            ..indexed(0, "Running").metadata.clone()
        },
        ..(*indexed(0, "Running")).clone()
    });
    for (completions, parallelism, indexes, twins, expected) in [
        (3, 3, vec![0, 1, 2], 0, vec![]),
        // The Job was resized: the pods of its first indexes stay.
        (2, 2, vec![0, 1, 2, 3], 0, vec!["p2", "p3"]),
        (4, 3, vec![0, 1, 2, 9], 0, vec!["p9"]),
        (4, 4, vec![0, 1, 2], 1, vec!["a-twin"]),
    ] {
        let job = job(
            json!({ "completions": completions, "parallelism": parallelism, "completionMode": "Indexed" }),
            json!({ "startTime": START }),
        );
        let mut pods: Vec<_> = indexes.iter().map(|index| indexed(*index, "Running")).collect();
        pods.extend(std::iter::repeat_n(twin.clone(), twins));
        let plan = decide(&job, &pods, 1);
        let mut removed = names(&plan.delete);
        removed.sort_unstable();
        assert_eq!(removed, expected, "{completions} {parallelism} {indexes:?}");
    }
}

#[test]
fn lists_of_indexes() {
    for text in ["", "1", "0,1", "1,3-5,7", "0-2"] {
        assert_eq!(format_indexes(&parse_indexes(text, 100)), text);
    }
}

#[test]
fn one_step_creates_a_limited_number_of_pods() {
    let endless = job(json!({ "completions": null, "parallelism": i32::MAX }), json!({}));
    assert_eq!(decide(&endless, &[], 0).create.len(), BURST_REPLICAS);
    assert_eq!(parse_indexes("0-2147483647", 3), BTreeSet::from([0, 1, 2]));
}

/// Returns a pod of an index, created after this many failures of the index.
fn retried(name: &str, index: i32, failures: i32, phase: &str) -> Arc<Pod> {
    let mut pod = (*member(name, phase, true)).clone();
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(INDEX_KEY.into(), index.to_string());
    Failures { counted: failures, ignored: 0 }.annotate(annotations);
    Arc::new(pod)
}

/// A pod whose container `c` ended with this exit code.
fn exited(name: &str, code: i32) -> Arc<Pod> {
    let mut pod = (*member(name, "Failed", true)).clone();
    let statuses = json!([{ "name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
        "state": { "terminated": { "exitCode": code, "finishedAt": START } } }]);
    pod.status.get_or_insert_default().container_statuses = Some(object(statuses));
    Arc::new(pod)
}

/// A pod on a node that is being deleted.
fn deleted(name: &str, phase: &str) -> Arc<Pod> {
    let has = json!({ "owner": "job-uid", "kind": "Job", "phase": phase, "node": "n", "deleting": true });
    let mut pod = (*pod(name, has)).clone();
    pod.metadata.finalizers = Some(vec![TRACKING_FINALIZER.to_owned()]);
    Arc::new(pod)
}

fn recorded_failures(plan: &Plan) -> Vec<String> {
    let uncounted = plan.status.as_ref().unwrap().uncounted_terminated_pods.clone().unwrap();
    uncounted.failed.unwrap_or_default()
}

/// A policy of one rule.
fn failure_policy(action: &str, mut rule: Value) -> Value {
    rule["action"] = action.into();
    json!({ "rules": [rule] })
}

#[test]
fn failure_policy_rules() {
    let codes =
        |operator: &str, values: &[i32]| json!({ "onExitCodes": { "operator": operator, "values": values } });
    let named =
        |name: &str| json!({ "onExitCodes": { "containerName": name, "operator": "In", "values": [3] } });
    let is = |kind: &str, status: &str| json!({ "onPodConditions": [{ "type": kind, "status": status }] });
    let exit = "Container c for pod ns/a failed with exit code 3 matching FailJob rule at index 0";
    let unready = "Pod ns/a has condition Ready matching FailJob rule at index 0";
    for (action, on, expected) in [
        ("Ignore", codes("In", &[1, 3]), Action::Ignore),
        ("Ignore", codes("In", &[1]), Action::Count),
        ("FailIndex", codes("NotIn", &[1]), Action::FailIndex),
        ("Ignore", codes("NotIn", &[3]), Action::Count),
        ("Ignore", codes("Near", &[3]), Action::Count),
        ("Ignore", named("c"), Action::Ignore),
        ("Ignore", named("d"), Action::Count),
        ("FailJob", codes("In", &[3]), Action::FailJob(exit.into())),
        ("FailJob", is("Ready", "False"), Action::FailJob(unready.into())),
        ("Ignore", is("Ready", "True"), Action::Count),
        ("Ignore", is("DisruptionTarget", "True"), Action::Count),
        ("Later", codes("In", &[3]), Action::Count),
    ] {
        let policy = object(failure_policy(action, on.clone()));
        assert_eq!(on_failure(Some(&policy), &exited("a", 3)), expected, "{action} {on}");
    }
    let first = json!({ "rules": [
        { "action": "Count", "onExitCodes": { "operator": "In", "values": [3] } },
        { "action": "Ignore", "onExitCodes": { "operator": "NotIn", "values": [4] } } ] });
    assert_eq!(on_failure(Some(&object(first)), &exited("a", 3)), Action::Count);
    let always = object(failure_policy("Ignore", codes("NotIn", &[1])));
    assert_eq!(on_failure(Some(&always), &exited("a", 0)), Action::Count, "not a failure");
}

#[test]
fn one_pod_can_fail_the_job() {
    let policy = failure_policy("FailJob", json!({ "onExitCodes": { "operator": "In", "values": [3] } }));
    let spec = json!({ "completions": 4, "parallelism": 2, "podFailurePolicy": policy });
    let running = job(spec, json!({ "startTime": START }));
    let first = decide(&running, &[exited("a", 3), member("b", "Running", true)], 1);
    assert_eq!(conditions(&first), ["FailureTarget=True:PodFailurePolicy"]);
    // Interrupted pods count as failed, too.
    assert_eq!((names(&first.release), names(&first.delete)), (vec!["a", "b"], vec!["b"]));
    assert_eq!(recorded_failures(&first), ["a-uid", "b-uid"]);

    // As long as the other one has not ended, the Job has not failed.
    let failing = Job { status: first.status, ..running };
    let mut leaving = (*deleted("b", "Running")).clone();
    leaving.metadata.finalizers = None;
    let released = member("a", "Failed", false);
    let second = decide(&failing, &[released.clone(), Arc::new(leaving)], 2);
    assert_eq!(conditions(&second), ["FailureTarget=True:PodFailurePolicy"]);
    assert_eq!(second.status.as_ref().unwrap().failed, Some(2));

    let failing = Job { status: second.status, ..failing };
    let last = decide(&failing, &[released], 3);
    assert_eq!(conditions(&last), ["FailureTarget=True:PodFailurePolicy", "Failed=True:PodFailurePolicy"]);
    let message = "Container c for pod ns/a failed with exit code 3 matching FailJob rule at index 0";
    assert_eq!(last.events, [(EventType::Warning, "PodFailurePolicy".to_owned(), message.to_owned())]);
}

#[test]
fn ignored_failures_do_not_count() {
    let policy = failure_policy("Ignore", json!({ "onExitCodes": { "operator": "In", "values": [3] } }));
    let tolerant =
        job(json!({ "backoffLimit": 0, "podFailurePolicy": policy }), json!({ "startTime": START }));
    let plan = decide(&tolerant, &[exited("a", 3)], 10);
    assert_eq!((recorded_failures(&plan), names(&plan.release), plan.create.len()), (vec![], vec!["a"], 1));
    let plan = decide(&tolerant, &[exited("a", 4)], 10);
    assert_eq!((conditions(&plan).len(), plan.status.unwrap().failed), (2, Some(1)));
}

#[test]
fn when_a_deleted_pod_counts_as_failed() {
    let any = failure_policy("Ignore", json!({ "onExitCodes": { "operator": "In", "values": [3] } }));
    let unbound = |name: &str| {
        let mut pod = (*deleted(name, "Pending")).clone();
        pod.spec.get_or_insert_default().node_name = None;
        Arc::new(pod)
    };
    for (spec, pod, failed, created) in [
        (json!({}), deleted("a", "Running"), true, 1),
        (json!({ "podReplacementPolicy": "TerminatingOrFailed" }), deleted("a", "Running"), true, 1),
        (json!({ "podReplacementPolicy": "Failed" }), deleted("a", "Running"), false, 0),
        (json!({ "podReplacementPolicy": "Failed" }), deleted("a", "Failed"), true, 1),
        (json!({ "podFailurePolicy": any }), deleted("a", "Running"), false, 0),
        // No agent will report its end.
        (json!({ "podReplacementPolicy": "Failed" }), unbound("a"), true, 1),
    ] {
        let running = job(spec.clone(), json!({ "startTime": START }));
        let plan = decide(&running, &[pod], 10);
        assert_eq!(
            (recorded_failures(&plan).len(), plan.create.len()),
            (usize::from(failed), created),
            "{spec}"
        );
    }
}

#[test]
fn superfluous_pods_do_not_count_as_failed() {
    let running = [member("a", "Running", true), member("b", "Running", true)];
    let two = |spec: Value| job(spec, json!({ "startTime": START }));
    for (spec, deleted) in [
        (json!({ "completions": 4, "parallelism": 2, "suspend": true }), 2),
        (json!({ "completions": 4, "parallelism": 1 }), 1),
    ] {
        let plan = decide(&two(spec), &running, 1);
        assert_eq!(
            (plan.delete.len(), plan.release.len(), recorded_failures(&plan).len()),
            (deleted, deleted, 0)
        );
    }
    // Superfluous pods that are terminating do not make others superfluous.
    let fewer = two(json!({ "completions": 4, "parallelism": 1, "podReplacementPolicy": "Failed" }));
    let plan = decide(&fewer, &[deleted("a", "Running"), member("b", "Running", true)], 1);
    assert_eq!((plan.delete.len(), plan.create.len()), (0, 0));
}

#[test]
fn counts_are_complete_when_the_job_has_finished() {
    let one = job(json!({ "backoffLimit": 0 }), json!({ "startTime": START, "failed": 1 }));
    let pods = [member("a", "Failed", true)];
    let plan = decide(&one, &pods, 1);
    assert_eq!((recorded_failures(&plan).len(), plan.status.as_ref().unwrap().failed), (0, Some(2)));
    // If its finalizer could not be removed at once, it is removed now; the pod is not counted again.
    let finished = Job { status: plan.status, ..one };
    let again = decide(&finished, &pods, 2);
    assert_eq!((names(&again.release), again.status), (vec!["a"], None));
}

fn independent(spec: Value, status: Value) -> Job {
    let mut all = json!({ "completions": 3, "parallelism": 3, "completionMode": "Indexed",
        "backoffLimit": i32::MAX, "backoffLimitPerIndex": 1 });
    for (key, part) in spec.as_object().unwrap() {
        all[key] = part.clone();
    }
    let mut begun = status;
    begun["startTime"] = START.into();
    job(all, begun)
}

#[test]
fn every_index_has_its_own_limit_and_delay() {
    let running = independent(json!({}), json!({}));
    let pods = [retried("a", 0, 0, "Failed"), retried("b", 1, 0, "Running"), retried("c", 2, 1, "Failed")];
    let plan = decide(&running, &pods, 4);
    // The last index has failed permanently. The first one is in backoff, and its pod is kept for its failure count.
    assert_eq!(plan.status.as_ref().unwrap().failed_indexes.as_deref(), Some("2"));
    assert_eq!((names(&plan.release), recorded_failures(&plan)), (vec!["c"], vec!["c-uid".to_owned()]));
    assert_eq!((plan.create.len(), plan.again_after), (0, Some(Duration::from_secs(6))));

    let plan = decide(&running, &pods, 10);
    assert_eq!(plan.create.iter().filter_map(index_of).collect::<Vec<_>>(), [0]);
    assert_eq!(Failures::from_annotations(&plan.create[0]), Failures { counted: 1, ignored: 0 });

    // It has a replacement, and is released.
    let replaced = [pods[0].clone(), retried("d", 0, 1, "Running"), pods[1].clone()];
    let plan = decide(&running, &replaced, 11);
    assert_eq!((names(&plan.release), recorded_failures(&plan)), (vec!["a"], vec!["a-uid".to_owned()]));
}

#[test]
fn pods_carry_the_failure_count_of_their_index() {
    let first = &decide(&independent(json!({}), json!({})), &[], 0).create[0];
    let count = |pod: &Pod, kind: &str| {
        pod.metadata.annotation(&format!("batch.kubernetes.io/job-index-{kind}-count")).map(str::to_owned)
    };
    assert_eq!((count(first, "failure"), count(first, "ignored-failure")), (Some("0".to_owned()), None));
    let unready = json!({ "onPodConditions": [{ "type": "Ready", "status": "False" }] });
    let policy = failure_policy("Ignore", unready);
    let tolerant = independent(json!({ "podFailurePolicy": policy }), json!({}));
    let next = &decide(&tolerant, &[retried("a", 0, 1, "Failed")], 20).create[0];
    let counts = (count(next, "failure"), count(next, "ignored-failure"));
    assert_eq!(counts, (Some("1".to_owned()), Some("1".to_owned())));
}

#[test]
fn when_failed_indexes_fail_the_job() {
    let unready = json!({ "onPodConditions": [{ "type": "Ready", "status": "False" }] });
    let at_once = failure_policy("FailIndex", unready);
    let done = json!({ "completedIndexes": "1-2" });
    for (spec, status, failures, expected) in [
        (json!({}), json!({}), 1, None),
        (json!({ "maxFailedIndexes": 1 }), json!({}), 1, None),
        (json!({ "maxFailedIndexes": 0 }), json!({}), 1, Some("MaxFailedIndexesExceeded")),
        (json!({}), done.clone(), 1, Some("FailedIndexes")),
        (json!({}), done.clone(), 0, None),
        (json!({ "podFailurePolicy": at_once }), done, 0, Some("FailedIndexes")),
    ] {
        let plan = decide(&independent(spec.clone(), status), &[retried("a", 0, failures, "Failed")], 1);
        let conditions = conditions(&plan);
        let expected = expected.map(|r| vec![format!("FailureTarget=True:{r}"), format!("Failed=True:{r}")]);
        assert_eq!(conditions, expected.unwrap_or_default(), "{spec}");
        if !conditions.is_empty() {
            let status = plan.status.unwrap();
            assert_eq!((status.failed, status.failed_indexes.as_deref()), (Some(1), Some("0")));
        }
    }
}

#[test]
fn success_policy_rules() {
    let both = json!({ "succeededIndexes": "1-3", "succeededCount": 2 });
    for (rules, succeeded, expected) in [
        (json!([{ "succeededCount": 2 }]), "0", None),
        (json!([{ "succeededCount": 2 }]), "0,4", Some(0)),
        (json!([{ "succeededIndexes": "0,2-3" }]), "0,2", None),
        (json!([{ "succeededIndexes": "0,2-3" }]), "0-4", Some(0)),
        (json!([both]), "0-1,4", None),
        (json!([both]), "1,3", Some(0)),
        (json!([{ "succeededIndexes": "0" }, { "succeededCount": 1 }]), "4", Some(1)),
        (json!([{ "succeededCount": 1 }]), "", None),
    ] {
        let policy = object(json!({ "rules": rules }));
        let found = on_success(Some(&policy), &parse_indexes(succeeded, 5), 5);
        assert_eq!(found, expected, "{succeeded} of {rules}");
    }
}

#[test]
fn after_a_success_other_pods_do_not_count_as_failed() {
    let policy = json!({ "rules": [{ "succeededIndexes": "0" }] });
    let spec =
        json!({ "completions": 3, "parallelism": 2, "completionMode": "Indexed", "successPolicy": policy });
    let running = job(spec, json!({ "startTime": START }));
    let first = decide(&running, &[indexed(0, "Succeeded"), indexed(1, "Running")], 1);
    assert_eq!(conditions(&first), ["SuccessCriteriaMet=True:SuccessPolicy"]);
    assert_eq!((names(&first.release), names(&first.delete)), (vec!["p0", "p1"], vec!["p1"]));
    assert_eq!((recorded_failures(&first).len(), first.create.len()), (0, 0));

    // A success decision is final, whatever fails afterwards.
    let finishing = Job { status: first.status, ..running };
    let last = decide(&finishing, &[member("p1", "Failed", false)], 2);
    assert_eq!(conditions(&last), ["SuccessCriteriaMet=True:SuccessPolicy", "Complete=True:SuccessPolicy"]);
    let status = last.status.unwrap();
    assert_eq!((status.completed_indexes.as_deref(), status.failed), (Some("0"), None));
}

#[test]
fn the_size_of_a_plan_does_not_depend_on_numbers_in_the_spec() {
    let rules = |indexes: &str| json!({ "rules": [{ "succeededIndexes": indexes }] });
    for (indexes, is_met) in [("0-2147483646", false), ("1,0-1,0", true), ("0-2", false)] {
        let spec =
            json!({ "completions": i32::MAX, "completionMode": "Indexed", "successPolicy": rules(indexes) });
        let plan = decide(
            &job(spec, json!({ "startTime": START })),
            &[indexed(0, "Succeeded"), indexed(1, "Succeeded")],
            1,
        );
        assert_eq!(!conditions(&plan).is_empty(), is_met, "{indexes}");
    }
    let container = json!({ "name": "c", "args": ["x".repeat(1 << 20)] });
    let template = json!({ "spec": { "containers": [container], "restartPolicy": "Never" } });
    let large = job(json!({ "completions": null, "parallelism": i32::MAX, "template": template }), json!({}));
    assert_eq!(decide(&large, &[], 0).create.len(), 7);
}

#[test]
fn restarts_of_all_containers_count() {
    let template = json!({ "spec": { "containers": [], "restartPolicy": "OnFailure" } });
    let job = job(json!({ "backoffLimit": 4, "template": template }), json!({}));
    for (init, main, fails) in [([4, 0], [0, 0], true), ([0, 0], [2, 2], true), ([1, 0], [1, 1], false)] {
        let [init, main] = [init, main].map(|counts| counts.map(|n| json!({ "restartCount": n })));
        let status = object(json!({ "initContainerStatuses": init, "containerStatuses": main }));
        let pod = Arc::new(Pod { status, ..(*member("a", "Pending", true)).clone() });
        assert_eq!(decide(&job, &[pod], 0).delete.len(), usize::from(fails), "{init:?} {main:?}");
    }
}

#[test]
fn the_backoff_outlives_the_pods() {
    let job = job(json!({ "completions": 3 }), json!({}));
    let mut failures = RecentFailures::default();
    for (pods, delay_s) in [
        (vec![deleted("a", "Running")], Some(10)),
        (vec![deleted("a", "Failed"), exited("b", 1)], Some(20)),
        (vec![], Some(20)),
        (vec![member("c", "Succeeded", true)], None),
    ] {
        assert_eq!(
            plan(&job, &pods, &mut failures, at(0)).unwrap().again_after,
            delay_s.map(Duration::from_secs)
        );
    }
}

#[test]
fn a_finished_job_neither_deletes_nor_adopts() {
    let failed = job(json!({}), json!({ "conditions": [{ "type": "Failed", "status": "True" }] }));
    let plan = decide(&failed, &[member("copy", "Running", false), pod("bare", json!({}))], 0);
    assert!(plan.delete.is_empty() && plan.claimed.adopt.is_empty());
}

#[test]
fn a_suspension_completes_a_work_queue_with_a_success() {
    let job = job(json!({ "completions": null, "suspend": true }), json!({ "succeeded": 1 }));
    let plan = decide(&job, &[member("a", "Running", true)], 0);
    assert_eq!(conditions(&plan), ["SuccessCriteriaMet=True:CompletionsReached"]);
}

#[test]
fn a_suspended_job_ends_only_when_it_is_resumed() {
    let suspended = json!({ "type": "Suspended", "status": "True", "reason": "JobSuspended" });
    for (mut spec, phase, end) in [
        (json!({ "backoffLimit": 0 }), "Failed", "Failed=True:BackoffLimitExceeded"),
        (json!({}), "Succeeded", "Complete=True:CompletionsReached"),
    ] {
        for is_suspended in [true, false] {
            spec["suspend"] = is_suspended.into();
            let job = job(spec.clone(), json!({ "conditions": [suspended] }));
            let found = conditions(&decide(&job, &[member("a", phase, true)], 0));
            assert_eq!(found.contains(&end.to_owned()), !is_suspended, "{found:?}");
        }
    }
    let empty = job(json!({ "suspend": true, "completions": 0 }), json!({}));
    assert!(conditions(&decide(&empty, &[], 0)).contains(&"Complete=True:CompletionsReached".to_owned()));
}

#[test]
fn long_names_keep_the_index() {
    let mut job = job(json!({ "completionMode": "Indexed" }), json!({}));
    job.metadata.name = Some("w".repeat(60));
    assert_eq!(decide(&job, &[], 0).create[0].metadata.generate_name, Some("w".repeat(55) + "-0-"));
}

#[test]
fn the_youngest_pod_is_superfluous() {
    let mut young = (*member("b", "Running", true)).clone();
    young.metadata.creation_timestamp = time(at(1));
    let pods = [member("a", "Running", true), Arc::new(young)];
    assert_eq!(names(&decide(&job(json!({}), json!({})), &pods, 1000).delete), ["b"]);
}

#[test]
fn many_ended_pods_are_counted_once_in_batches() {
    let mut job = job(json!({ "completions": 1001, "parallelism": 1200, "backoffLimit": 200 }), json!({}));
    let phase = |number| if number < 1000 { "Succeeded" } else { "Failed" };
    let mut pods: Vec<_> =
        (0..1200).map(|number| member(&format!("p{number}"), phase(number), true)).collect();
    // The second step finds that no finalizer was removed.
    for (expected, is_released) in [(500, false), (500, true), (500, true), (200, true), (0, true)] {
        let plan = decide(&job, &pods, 9999);
        job.status = plan.status.or(job.status);
        let uncounted = job.status.clone().unwrap().uncounted_terminated_pods.unwrap();
        let uids: BTreeSet<_> = uncounted.succeeded.into_iter().chain(uncounted.failed).flatten().collect();
        assert_eq!(uids, plan.release.iter().map(|pod| uid(&pod.metadata).to_owned()).collect());
        assert_eq!((uids.len(), plan.create.len()), (expected, 1));
        pods.retain(|pod| !is_released || !uids.contains(uid(&pod.metadata)));
    }
    let status = job.status.unwrap();
    assert_eq!((status.succeeded, status.failed), (Some(1000), Some(200)));
}
