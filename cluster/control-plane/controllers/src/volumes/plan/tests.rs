use super::*;
use crate::testing::{object, pod};
use rules::volumes::NO_PROVISIONER;
use serde_json::{Value, json};

fn merged(mut base: Value, more: Value) -> Value {
    for (key, value) in more.as_object().unwrap() {
        base[key] = value.clone();
    }
    base
}

/// The claim `ns/a` of the class `fast`.
fn a_claim(annotations: Value, spec: Value) -> PersistentVolumeClaim {
    let base = json!({ "accessModes": ["ReadWriteOnce"], "storageClassName": "fast",
        "resources": { "requests": { "storage": "1Gi" } } });
    object(
        json!({ "metadata": { "name": "a", "namespace": "ns", "uid": "a-uid", "annotations": annotations },
        "spec": merged(base, spec) }),
    )
}

fn a_volume(annotations: Value, spec: Value) -> Arc<PersistentVolume> {
    let base = json!({ "accessModes": ["ReadWriteOnce"], "storageClassName": "fast",
        "capacity": { "storage": "1Gi" } });
    Arc::new(object(
        json!({ "metadata": { "name": "v", "annotations": annotations }, "spec": merged(base, spec),
        "status": { "phase": "Available" } }),
    ))
}

fn class(name: &str, mode: &str, provisioner: &str) -> Arc<StorageClass> {
    Arc::new(object(
        json!({ "metadata": { "name": name }, "provisioner": provisioner, "volumeBindingMode": mode }),
    ))
}

fn claim_ref_to(claim: &str, uid: &str) -> Value {
    json!({ "claimRef": { "namespace": "ns", "name": claim, "uid": uid } })
}

/// The step and the reason of the event, as words.
fn next_step(claim: &PersistentVolumeClaim, snapshot: &ClaimSnapshot) -> String {
    let (step, event) = plan_claim(claim, snapshot);
    let step = match step {
        ClaimStep::Wait => "wait".to_owned(),
        ClaimStep::Bind(volume) => format!("bind {}", name(&volume.metadata)),
        ClaimStep::Reserve(_) => "reserve".to_owned(),
        ClaimStep::MarkLost => "lost".to_owned(),
        ClaimStep::SetClass(class) => format!("class {class}"),
        ClaimStep::Provision(by) => format!("provision {by}"),
    };
    format!("{step} {}", event.map_or("", |t| t.reason)).trim_end().to_owned()
}

#[test]
fn claims_that_accept_any_volume() {
    let late = class("fast", "WaitForFirstConsumer", "example.com/disk");
    let now = class("fast", "Immediate", "example.com/disk");
    let chosen = json!({ SELECTED_NODE: "n1" });
    let free = a_volume(json!({}), json!({}));
    let kept = a_volume(json!({}), claim_ref_to("a", ""));
    for (annotations, class, volume, expected) in [
        (json!({}), &now, Some(&free), "bind v"),
        (json!({}), &now, None, "provision example.com/disk"),
        (json!({}), &late, Some(&free), "wait WaitForFirstConsumer"),
        (json!({}), &late, Some(&kept), "bind v"),
        (chosen, &late, None, "provision example.com/disk"),
        (json!({}), &class("fast", "Immediate", NO_PROVISIONER), None, "wait ProvisioningFailed"),
        (json!({}), &class("slow", "Immediate", "x"), None, "wait ProvisioningFailed"),
    ] {
        let snapshot = ClaimSnapshot {
            volumes: volume.into_iter().cloned().collect(),
            classes: vec![class.clone()],
            ..ClaimSnapshot::default()
        };
        assert_eq!(next_step(&a_claim(annotations, json!({})), &snapshot), expected);
    }
}

#[test]
fn claims_without_a_class_get_the_default_when_there_is_one() {
    let mut default = StorageClass::clone(&class("std", "Immediate", "x"));
    default.metadata.annotations = Some([(DEFAULT_CLASS[0].to_owned(), "true".to_owned())].into());
    let snapshot = ClaimSnapshot { classes: vec![Arc::new(default)], ..ClaimSnapshot::default() };
    let without = a_claim(json!({}), json!({ "storageClassName": null }));
    assert_eq!(next_step(&without, &snapshot), "class std");
    assert_eq!(next_step(&without, &ClaimSnapshot::default()), "wait FailedBinding");
    assert_eq!(
        next_step(&a_claim(json!({}), json!({ "storageClassName": "" })), &snapshot),
        "wait FailedBinding"
    );
}

#[test]
fn the_event_names_the_pods_that_a_claim_waits_for() {
    let snapshot = ClaimSnapshot {
        classes: vec![class("fast", "WaitForFirstConsumer", "x")],
        pods: vec![pod("p1", json!({})), pod("p2", json!({ "node": "n1" }))],
        ..ClaimSnapshot::default()
    };
    let (_, event) = plan_claim(&a_claim(json!({}), json!({})), &snapshot);
    assert_eq!(event.unwrap().message, "waiting for pod p1 to be scheduled");
}

#[test]
fn claims_with_a_volume_name() {
    let done = json!({ rules::volumes::BIND_COMPLETED: "yes" });
    for (annotations, volume, expected) in [
        (json!({}), None, "wait"),
        (json!({}), Some(a_volume(json!({}), json!({}))), "bind v"),
        (
            json!({}),
            Some(a_volume(json!({}), json!({ "capacity": { "storage": "1" } }))),
            "wait VolumeMismatch",
        ),
        (json!({}), Some(a_volume(json!({}), claim_ref_to("b", "b-uid"))), "wait FailedBinding"),
        (json!({}), Some(a_volume(json!({}), claim_ref_to("a", ""))), "bind v"),
        (done.clone(), None, "lost ClaimLost"),
        (done.clone(), Some(a_volume(json!({}), claim_ref_to("b", "b-uid"))), "lost ClaimMisbound"),
        (done.clone(), Some(a_volume(json!({}), claim_ref_to("a", "a-uid"))), "bind v"),
        (done, Some(a_volume(json!({}), json!({}))), "bind v"),
    ] {
        let snapshot = ClaimSnapshot { named: volume.clone(), ..ClaimSnapshot::default() };
        assert_eq!(
            next_step(&a_claim(annotations, json!({ "volumeName": "v" })), &snapshot),
            expected,
            "{volume:?}"
        );
    }
}

#[test]
fn a_claim_is_bound_only_after_its_data_is_restored() {
    for (answer, expected) in [
        (DATA_REQUESTED, "reserve WaitForRestore"),
        (COPY_REQUESTED, "reserve WaitForRestore"),
        ("the data has expired", "reserve VolumeFailedRestore"),
        (DATA_RESTORED, "bind v"),
    ] {
        let volume = a_volume(json!({ RESTORE_DATA: answer }), claim_ref_to("a", "a-uid"));
        let snapshot =
            ClaimSnapshot { named: Some(volume.clone()), volumes: vec![volume], ..ClaimSnapshot::default() };
        for spec in [json!({}), json!({ "volumeName": "v" })] {
            assert_eq!(next_step(&a_claim(json!({}), spec), &snapshot), expected);
        }
    }
}

#[test]
fn an_event_names_the_component_that_expands_the_volume() {
    let done = json!({ rules::volumes::BIND_COMPLETED: "yes" });
    let mut grows = a_claim(done, json!({ "volumeName": "v" }));
    grows.status = Some(object(json!({ "phase": "Bound", "capacity": { "storage": "1Mi" } })));
    let own = json!({ PROVISIONED_BY: LOCAL_PROVISIONER });
    for (annotations, expected) in [(json!({}), "bind v ExternalExpanding"), (own, "bind v")] {
        let named = Some(a_volume(annotations, claim_ref_to("a", "a-uid")));
        assert_eq!(next_step(&grows, &ClaimSnapshot { named, ..ClaimSnapshot::default() }), expected);
    }
    for (before, expected) in [("9Mi", 9 << 20), ("invalid", 1 << 30)] {
        let unfinished = a_volume(json!({ BEFORE_RESIZE: before }), json!({}));
        let bound = claim_with_phase(&a_claim(json!({}), json!({})), "Bound", Some(&unfinished));
        assert_eq!(storage(bound.status.unwrap().capacity.as_ref()), expected);
    }
}

#[test]
fn volumes_follow_their_claims() {
    let bound = a_claim(json!({}), json!({ "volumeName": "v" }));
    let elsewhere = a_claim(json!({}), json!({ "volumeName": "w" }));
    let unbound = a_claim(json!({}), json!({}));
    let created = json!({ PROVISIONED_BY: "example.com/disk" });
    let delete = merged(claim_ref_to("a", "a-uid"), json!({ "persistentVolumeReclaimPolicy": "Delete" }));
    let recycle = merged(claim_ref_to("a", "a-uid"), json!({ "persistentVolumeReclaimPolicy": "Recycle" }));
    for (annotations, spec, claim, expected) in [
        (json!({}), json!({}), None, "Phase Available"),
        (json!({}), claim_ref_to("a", ""), Some(&bound), "Phase Available"),
        (json!({}), claim_ref_to("a", "a-uid"), Some(&bound), "Phase Bound"),
        (json!({}), claim_ref_to("a", "a-uid"), Some(&unbound), "Wait"),
        (json!({}), claim_ref_to("a", "a-uid"), Some(&elsewhere), "Unbind"),
        (created.clone(), delete.clone(), Some(&elsewhere), "Release"),
        (json!({}), claim_ref_to("a", "old-uid"), Some(&bound), "Release"),
        (json!({}), claim_ref_to("a", "a-uid"), None, "Release"),
        (created, delete.clone(), None, "Release"),
        (
            json!({}),
            merged(delete.clone(), json!({ "csi": { "driver": "d", "volumeHandle": "h" } })),
            None,
            "Release",
        ),
        (json!({}), delete, None, "Release VolumeFailedDelete"),
        (json!({}), recycle, None, "Release VolumeFailedRecycle"),
    ] {
        let text = format!("{annotations} {spec}");
        let found = match plan_volume(&a_volume(annotations, spec), claim) {
            VolumeStep::Phase(phase) => format!("Phase {phase}"),
            VolumeStep::Wait => "Wait".to_owned(),
            VolumeStep::Release(event) => {
                format!("Release {}", event.map_or("", |t| t.reason)).trim_end().to_owned()
            }
            VolumeStep::Unbind => "Unbind".to_owned(),
        };
        assert_eq!(found, expected, "{text}");
    }
}

#[test]
fn a_reservation_by_a_user_is_kept() {
    let chosen = unbind_volume(&a_volume(json!({}), claim_ref_to("a", "a-uid")));
    let reference = claim_ref(&chosen).unwrap();
    assert_eq!((reference.name.as_deref(), reference.uid.as_deref()), (Some("a"), None));
    let by_controller =
        unbind_volume(&a_volume(json!({ BOUND_BY_CONTROLLER: "yes" }), claim_ref_to("a", "a-uid")));
    assert!(claim_ref(&by_controller).is_none());
}

#[test]
fn claims_for_the_local_provisioners_of_other_distributions_get_advice() {
    for (provisioner, expected) in [
        ("rancher.io/local-path", true),
        ("k8s.io/minikube-hostpath", true),
        ("microk8s.io/hostpath", true),
        ("ebs.csi.aws.com", false),
        (LOCAL_PROVISIONER, false),
    ] {
        let snapshot = ClaimSnapshot {
            classes: vec![class("fast", "Immediate", provisioner)],
            ..ClaimSnapshot::default()
        };
        let (step, event) = plan_claim(&a_claim(json!({}), json!({})), &snapshot);
        assert_eq!(step, ClaimStep::Provision(provisioner.to_owned()));
        assert_eq!(
            event.is_some_and(|event| event.message.contains(LOCAL_PROVISIONER)),
            expected,
            "{provisioner}"
        );
    }
}

#[test]
fn a_reserved_volume_with_another_mode_is_reported() {
    for (mode, expected) in [("Block", true), ("Filesystem", false)] {
        let volume = a_volume(json!({}), json!({ "volumeMode": mode }));
        assert_eq!(mode_mismatch(&volume, &a_claim(json!({}), json!({}))).is_some(), expected);
    }
}
