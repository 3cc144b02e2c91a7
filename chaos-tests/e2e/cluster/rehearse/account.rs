//! Each change is harmless, a finding, or not judged.

use faults::api::items;
use serde_json::json;
use test_support::wait;

use super::original::{Original, Rehearsal, Server};

pub fn every_change_is_judged() {
    let Server { original, .. } = &Server::start();
    std::fs::write(original.home.path().join("shop.yaml"), include_str!("shop.yaml")).unwrap();
    original.sh("kubectl apply --validate=false -f shop.yaml");
    wait::until("the pod has a node", || {
        original.try_sh("kubectl get pod web-0 -o wide | grep n1").status.success()
    });
    // The test reports the status of the pod, as its node would.
    let ready = json!([{"type": "Ready", "status": "True"}]);
    let status = json!({"status": {"phase": "Running", "podIP": "10.244.0.9", "podIPs": [{"ip": "10.244.0.9"}], "conditions": ready}});
    wait::until("the pod runs", || {
        original.api.send("PATCH", "/api/v1/namespaces/default/pods/web-0/status", &status)
    });
    harmless_changes(original);
    harmful_changes(original);
    untried_changes(original);
    accepted_changes(original);
    immutable_secrets(original);
}

fn rehearse(original: &Original, script: &str) -> Rehearsal {
    original.rehearse(&["--fail-on=any"], &format!("set -e; {script}"))
}

/// Returns `EFFECT KIND NAME JUDGEMENT` of each change.
fn changes(rehearsal: &Rehearsal) -> Vec<String> {
    let line = |change: &serde_json::Value| {
        ["effect", "kind", "name", "judgement"].map(|field| change[field].as_str().unwrap()).join(" ")
    };
    items(&rehearsal.report, "/changes").iter().map(line).collect()
}

fn harmless_changes(original: &Original) {
    let rehearsal = rehearse(original, "kubectl apply --validate=false -f shop.yaml");
    assert_eq!((rehearsal.status, changes(&rehearsal)), (Some(0), Vec::new()), "{rehearsal:?}");
    // A chart would compute another checksum from the placeholder.
    let rehearsal = rehearse(original, "sed s/aaaa/bbbb/ shop.yaml | kubectl apply --validate=false -f -");
    assert!(
        rehearsal.status == Some(0) && changes(&rehearsal) == ["changed StatefulSet web harmless"],
        "{rehearsal:?}"
    );
    let rehearsal = rehearse(
        original,
        "kubectl label service web team=a; kubectl delete configmap forgotten; kubectl create configmap new",
    );
    let expected = [
        "deleted ConfigMap forgotten harmless",
        "created ConfigMap new harmless",
        "changed Service web harmless",
    ];
    assert!(rehearsal.status == Some(0) && changes(&rehearsal) == expected, "{rehearsal:?}");
    assert_eq!(rehearsal.report["changes"][2]["fields"], json!(["metadata.labels.team added"]));

    let script = r#"kubectl patch cronjob report -p '{"spec": {"schedule": "0 0 2 1 *"}}'; kubectl patch configmap settings -p '{"data": {"spare": "b"}}'"#;
    let rehearsal = rehearse(original, script);
    assert_eq!((rehearsal.status, rehearsal.findings()), (Some(3), Vec::new()), "{rehearsal:?}");
    assert_eq!(
        changes(&rehearsal),
        ["changed CronJob report unjudged", "changed ConfigMap settings unjudged"]
    );
}

fn harmful_changes(original: &Original) {
    let edits = "s/name: http, port: 80/name: www, port: 81/; s/hunter2/hunter3/; s/color: red/color: blue/; s/get, list/get/";
    let rehearsal = rehearse(
        original,
        &format!(
            "sed '{edits}' shop.yaml | kubectl apply --validate=false -f -; kubectl delete configmap nightly"
        ),
    );
    rehearsal.assert_findings(&[
        "state ConfigMap settings has new values for color, in use by StatefulSet default/web",
        "state Secret login has new values for password",
        "connections Ingress site no longer passes all its requests to Service default/web",
        "connections Service web loses its port 80/TCP",
        "pods CronJob report could not get a new pod: ConfigMap default/nightly does not exist",
        "permissions ServiceAccount web of StatefulSet default/web loses the permissions to list pods in default",
    ]);
    assert!(
        !["hunter", "aHVudGVy", "blue"].iter().any(|value| rehearsal.report.to_string().contains(value)),
        "{rehearsal:?}"
    );

    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "neighbours"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "large"}}}]}]},
    });
    let script = format!(
        "echo '{policy}' | kubectl create --validate=false -f -; kubectl delete priorityclass high; kubectl set resources sts/large --requests=cpu=1"
    );
    rehearse(original, &script).assert_findings(&[
        "connections StatefulSet web may no longer be reached by CronJob default/report (ports: 8080), addresses outside (ports: 8080)",
        "pods StatefulSet large is changed, and stays unready",
        "pods StatefulSet web could not get a new pod: PriorityClass high does not exist",
    ]);
    rehearse(original, "kubectl scale sts/web --replicas=0").assert_findings(&[
        "state PersistentVolumeClaim data loses its last user, StatefulSet default/web",
        "endpoints Service web has no ready endpoint",
        "restarts StatefulSet web stops 1 pod",
    ]);
}

/// Each of these does harm that the copy does not show.
fn untried_changes(original: &Original) {
    original.sh("kubectl create secret generic staging --from-literal=password=other
        kubectl create clusterrolebinding former --clusterrole=admin --serviceaccount=default:former");
    let script = r#"kubectl cordon n1; kubectl create serviceaccount former
        kubectl patch service web -p '{"spec": {"selector": {"statefulset.kubernetes.io/pod-name": "web-0"}}}'
        kubectl patch secret staging -p "{\"data\": $(kubectl get secret login -o jsonpath={.data})}"
        kubectl exec web-0 -- migrate || true"#;
    let rehearsal = original.rehearse(&[], script);
    let expected =
        ["changed Node n1", "changed Secret staging", "created ServiceAccount former", "changed Service web"];
    assert_eq!(changes(&rehearsal), expected.map(|change| format!("{change} unjudged")), "{rehearsal:?}");
    assert!(
        rehearsal.status == Some(4) && rehearsal.report["incomplete"].to_string().contains("exec"),
        "{rehearsal:?}"
    );
}

fn accepted_changes(original: &Original) {
    let file = "- {class: restarts, object: StatefulSet default/*, reason: expected}\r\n\
        - {class: endpoints, object: Service default/web, contains: for a time, reason: one replica}\r\n\
        - {class: unjudged, object: StatefulSet default/web, contains: .image, reason: tested}\r\n\
        - {class: volumes, object: PersistentVolumeClaim default/old, reason: moved}\r\n";
    std::fs::write(original.home.path().join("accepted.yaml"), file).unwrap();
    let options = ["--fail-on=any", "--accept=accepted.yaml"];
    let rehearsal = original.rehearse(&options, "kubectl set image sts/web web=other");
    assert_eq!(
        (rehearsal.status, items(&rehearsal.report, "/accepted").len()),
        (Some(0), 3),
        "{rehearsal:?}"
    );
    let unused =
        json!({"class": "volumes", "object": "PersistentVolumeClaim default/old", "reason": "moved"});
    assert_eq!(rehearsal.report["unusedAcceptances"], json!([unused]));
    let script = r#"kubectl set image sts/web web=other; kubectl patch sts web -p '{"spec": {"template": {"spec": {"dnsPolicy": "Default"}}}}'"#;
    let rehearsal = original.rehearse(&options, script);
    let unjudged = rehearsal.report["unjudged"].to_string();
    assert!(
        rehearsal.status == Some(3) && unjudged.contains("dnsPolicy") && !unjudged.contains("image"),
        "{rehearsal:?}"
    );
}

/// The copy of a Secret with placeholders is never immutable.
fn immutable_secrets(original: &Original) {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "fixed"}, "immutable": true, "data": {"a": "Yg=="}});
    let apply = format!("echo '{secret}' | kubectl apply --validate=false -f -");
    original.sh(&apply);
    let script = format!(r#"{apply}; kubectl patch secret login -p '{{"immutable": true}}'"#);
    let rehearsal = rehearse(original, &script);
    assert_eq!(changes(&rehearsal), ["changed Secret login unjudged"], "{rehearsal:?}");
}
