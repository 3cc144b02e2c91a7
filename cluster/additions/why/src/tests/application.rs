//! A healthy application, broken in one way at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use api::selector::{FieldSelector, LabelSelector};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::Verdict::{Broken, Healthy, Unknown};
use crate::{Report, Scope, Verdict};

const WEB: &str = "statefulsets/web";
const PODS: &str = "/api/v1/namespaces/shop/pods";

/// Objects by their paths. Other responses have their method before the path.
#[derive(Clone)]
struct Cluster {
    objects: BTreeMap<String, Value>,
    requests: Arc<Mutex<Vec<String>>>,
    /// A resource, and the status of all requests for it.
    failure: Option<(String, u16)>,
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster { objects: BTreeMap::new(), requests: Arc::default(), failure: None };
        let objects: BTreeMap<String, Value> = serde_saphyr::from_str(include_str!("shop.yaml")).unwrap();
        objects.into_iter().for_each(|(path, object)| cluster.add(&path, object));
        cluster.set("secrets/tls", "/data", certificate("shop.example", 2100));
        cluster
    }

    fn add(&mut self, path: &str, mut object: Value) {
        let segments = Vec::from_iter(path.rsplit('/'));
        object["metadata"]["name"] = segments[0].into();
        object["metadata"]["uid"] = format!("{}/{}", segments[1], segments[0]).into();
        object["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
        if segments[3] == "namespaces" {
            object["metadata"]["namespace"] = segments[2].into();
        }
        self.objects.insert(path.to_owned(), object);
    }

    fn path(&self, object: &str) -> String {
        self.objects.keys().find(|path| path.ends_with(&format!("/{object}"))).unwrap().clone()
    }

    /// Deletes the object if the pointer is empty.
    fn set(&mut self, object: &str, pointer: &str, value: Value) {
        let path = self.path(object);
        let Some((parent, key)) = pointer.rsplit_once('/') else { return drop(self.objects.remove(&path)) };
        self.objects.get_mut(&path).unwrap().pointer_mut(parent).unwrap()[key] = value;
    }

    fn respond(&self, request: &http::request::Parts) -> Value {
        let path = request.uri.path();
        self.requests.lock().unwrap().push(format!("{} {path}", request.method));
        if let Some((_, code)) = self.failure.iter().find(|(failing, _)| failing == resource(path)) {
            return (*code).into();
        }
        if resource(path).is_empty() && !path.contains("trireme") {
            return json!({"kind": "APIResourceList"});
        }
        let query =
            BTreeMap::from_iter(form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes()));
        let fixed = self.objects.get(&format!("{} {path}", request.method)).or(self.objects.get(path));
        if fixed.is_some() || !query.contains_key("limit") {
            return fixed.cloned().unwrap_or_default();
        }
        let parameter = |name: &str| query.get(name).map_or("", |value| value);
        let labels = LabelSelector::parse(parameter("labelSelector")).unwrap();
        let fields = FieldSelector::parse(parameter("fieldSelector")).unwrap();
        let items = self.objects.iter().filter(|(key, object)| {
            let collection = key.rsplit_once('/').unwrap().0;
            let namespace =
                format!("/namespaces/{}", object["metadata"]["namespace"].as_str().unwrap_or("-"));
            (collection == path || collection.replace(&namespace, "") == path)
                && labels.matches_by(|key| object["metadata"]["labels"][key].as_str())
                && fields
                    .matches_by(|field| object.pointer(&format!("/{}", field.replace('.', "/")))?.as_str())
        });
        json!({"items": Vec::from_iter(items.map(|(_, object)| object))})
    }

    fn report(&self) -> Report {
        let cluster = self.clone();
        super::block_on(async {
            crate::verdict(
                &super::api(move |request| cluster.respond(request)),
                &Scope::Namespace("shop".into()),
            )
            .await
        })
    }

    #[track_caller]
    fn expect(&self, verdict: Verdict, text: &str) {
        let report = self.report();
        assert!(
            report.verdict == verdict && report.to_string().contains(text),
            "{verdict}, {text}:\n{report}"
        );
    }
}

fn resource(path: &str) -> &str {
    let rest = path.split_once("/v1/").or(path.split_once("/v2/")).unwrap_or_default().1;
    rest.split('/').nth(2).or(rest.split('/').next()).unwrap()
}

fn certificate(host: &str, last_year: i32) -> Value {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut parameters = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    let chain = parameters.self_signed(&key).unwrap().pem();
    json!({"tls.crt": BASE64_STANDARD.encode(chain), "tls.key": BASE64_STANDARD.encode(key.serialize_pem())})
}

#[test]
fn a_healthy_verdict_names_its_checks_and_needs_no_dry_run() {
    let cluster = Cluster::new();
    cluster.expect(
        Healthy,
        "Checked: 1 namespace, 1 ingress, 1 service, 1 statefulset, 1 cronjob, 1 pvc, 1 pod.",
    );
    assert!(format!("{:#}", cluster.report()).contains("its certificates"));
    assert!(cluster.requests.lock().unwrap().iter().all(|request| request.starts_with("GET")));
}

#[test]
fn a_deleted_object_is_named() {
    for (object, verdict, text) in [
        ("secrets/tls", Broken, "secret/tls: does not exist"),
        ("secrets/pull", Unknown, "secret/pull: does not exist"),
        ("configmaps/settings", Broken, "configmap/settings: does not exist"),
        (
            "serviceaccounts/web",
            Broken,
            "serviceaccount/web: does not exist, and pods cannot start without it. Affects statefulset/web, cronjob/report",
        ),
        ("priorityclasses/high", Broken, "priorityclass/high: does not exist"),
        ("persistentvolumeclaims/data", Broken, "pvc/data: does not exist"),
        ("persistentvolumes/v", Broken, "its volume v is gone"),
        ("services/web", Broken, "service/web: does not exist. Affects ingress/site"),
        ("ingressclasses/main", Broken, "ingressclass/main: does not exist"),
        ("pods/proxy", Broken, "service/proxy in kube-system: its selector"),
        ("services/proxy", Unknown, "its proxies were not checked"),
        ("endpointslices/web", Unknown, "no endpoints yet"),
        ("jobs/report-1", Unknown, "cronjob/report: has not run successfully"),
        ("namespaces/shop", Unknown, "namespace/shop: does not exist"),
    ] {
        let mut cluster = Cluster::new();
        cluster.set(object, "", Value::Null);
        cluster.expect(verdict, text);
    }
}

fn spoil<const N: usize>(table: [(&str, &str, Value, Verdict, &str); N]) {
    for (object, pointer, value, verdict, text) in table {
        let mut cluster = Cluster::new();
        cluster.set(object, pointer, value);
        cluster.expect(verdict, text);
    }
}

#[test]
fn a_spoiled_field_on_the_way_of_a_request_is_named() {
    let other = certificate("other.example", 2100);
    let policy = "networkpolicies/open";
    spoil([
        ("secrets/tls", "/data", certificate("shop.example", 2001), Broken, "has expired at 2001"),
        (
            "secrets/tls",
            "/data/tls.key",
            other["tls.key"].clone(),
            Broken,
            "secret/tls: has no usable certificate",
        ),
        ("secrets/tls", "/data", other, Broken, "not valid for shop.example"),
        (
            "ingresses/site",
            "/spec/rules/0/host",
            json!("b.example"),
            Unknown,
            "no certificate for its host b.example",
        ),
        (
            "services/web",
            "/spec/selector/app",
            json!("wbe"),
            Broken,
            "The pods of statefulset/web have app=web",
        ),
        ("services/web", "/spec/ports/0/port", json!(81), Broken, "service/web: has no port 80"),
        ("services/web", "/spec/ports/0/targetPort", json!("htp"), Broken, "port with the name htp"),
        (
            "pods/web-0",
            "/spec/containers/0/ports/0/containerPort",
            json!(1),
            Broken,
            "denies all connections",
        ),
        (policy, "/spec/ingress", json!([]), Broken, "networkpolicy/open: denies all connections"),
        (
            policy,
            "/spec/ingress/0/from",
            json!([{"podSelector": {}}]),
            Broken,
            "denies connections from pod/proxy",
        ),
        (
            "namespaces/kube-system",
            "/metadata/labels/team",
            json!("x"),
            Broken,
            "has a peer that matches no pod",
        ),
    ]);
}

#[test]
fn a_peer_without_pods_names_a_workload_that_has_lost_its_label() {
    let mut cluster = Cluster::new();
    let template = json!({"metadata": {"labels": {"app": "client"}}, "spec": {"containers": []}});
    let client = json!({"spec": {"replicas": 0, "template": template}});
    cluster.add("/apis/apps/v1/namespaces/shop/deployments/client", client);
    let peers = json!([{"namespaceSelector": {}}, {"podSelector": {"matchLabels": {"access": "web"}}}]);
    cluster.set("networkpolicies/open", "/spec/ingress/0/from", peers);
    cluster.expect(Unknown, "The pods of deployment/client have app=client");
}

#[test]
fn a_policy_may_name_pods_that_an_operator_creates_on_demand() {
    let exists = json!({"matchExpressions": [{"key": "longhorn.io/job-task", "operator": "Exists"}]});
    for (selector, verdict) in [
        (json!({"matchLabels": {"longhorn.io/component": "share-manager"}}), Healthy),
        (exists, Healthy),
        (json!({"matchLabels": {"app.kubernetes.io/name": "share-manager"}}), Unknown),
        (json!({"matchLabels": {"app": "share-manager"}}), Unknown),
    ] {
        let mut cluster = Cluster::new();
        let peers = json!([{"namespaceSelector": {}}, {"podSelector": selector}]);
        cluster.set("networkpolicies/open", "/spec/ingress/0/from", peers);
        cluster.expect(verdict, "");
    }
}

#[test]
fn the_policies_of_cilium_make_the_pods_that_they_select_unknown() {
    let near = "/apis/cilium.io/v2/namespaces/shop/ciliumnetworkpolicies/p";
    let wide = "/apis/cilium.io/v2/ciliumclusterwidenetworkpolicies/p";
    let rule = |field: &str, labels: Value| json!({"endpointSelector": {"matchLabels": labels}, field: [{}]});
    let namespace = "k8s:io.kubernetes.pod.namespace";
    let with_cilium = |path: &str, policy: Value| {
        let mut cluster = Cluster::new();
        let is_up = json!({"type": "NetworkUnavailable", "status": "False", "reason": "CiliumIsUp"});
        cluster.set("nodes/n1", "/status/conditions", json!([{"type": "Ready", "status": "True"}, is_up]));
        cluster.add(path, policy);
        cluster
    };
    for (path, policy, verdict, text) in [
        (
            near,
            json!({"spec": rule("ingress", json!({"app": "web"}))}),
            Unknown,
            "has ingress rules for pod/web-0",
        ),
        (
            near,
            json!({"specs": [rule("egressDeny", json!({"any:app": "web"}))]}),
            Unknown,
            "has egress rules",
        ),
        (near, json!({"spec": rule("ingress", json!({"app": "other"}))}), Healthy, ""),
        (wide, json!({"spec": rule("ingressDeny", json!({namespace: "shop"}))}), Unknown, "clusterwide"),
        (wide, json!({"spec": rule("ingress", json!({namespace: "other"}))}), Healthy, ""),
        (
            wide,
            json!({"spec": rule("ingress", json!({"io.cilium.k8s.namespace.labels.a": "b"}))}),
            Unknown,
            "",
        ),
        (wide, json!({"spec": rule("ingress", json!({"reserved:health": ""}))}), Healthy, ""),
        (wide, json!({"spec": {"nodeSelector": {}, "ingress": [{}]}}), Healthy, ""),
    ] {
        with_cilium(path, policy).expect(verdict, text);
    }
    // It may allow what the NetworkPolicy denies.
    let mut cluster = with_cilium(near, json!({"spec": rule("ingress", json!({}))}));
    cluster.set("networkpolicies/open", "/spec/ingress", json!([]));
    cluster.expect(Unknown, "ciliumnetworkpolicy/p");
}

#[test]
fn a_spoiled_field_that_the_next_pod_needs_is_named() {
    let not_ready = |time: Value| json!({"taints": [{"key": "node.kubernetes.io/not-ready", "effect": "", "timeAdded": time}]});
    let changed = json!([{"time": "2020-01-03T00:00:00Z", "fieldsV1": {"f:data": {}}}]);
    spoil([
        ("configmaps/settings", "/data", json!({"mood": "a"}), Broken, "configmap/settings: has no key mode"),
        (
            "configmaps/settings",
            "/metadata/managedFields",
            changed,
            Unknown,
            "configmap/settings: was changed",
        ),
        (
            "nodes/n1",
            "/spec",
            json!({"taints": [{"key": "a", "effect": "NoSchedule"}]}),
            Broken,
            "node/n1 has the taint a",
        ),
        ("nodes/n1", "/spec", not_ready(Value::Null), Unknown, "node/n1: has become ready"),
        ("nodes/n1", "/spec", not_ready(json!("2020-01-02T00:00:00Z")), Broken, "stopped sending heartbeats"),
        ("nodes/n1", "/status/allocatable/cpu", json!("500m"), Broken, "node/n1 has too little cpu"),
        ("nodes/n1", "/metadata/labels", json!({}), Broken, "no node can take its next pod"),
        (WEB, "/metadata/generation", json!(2), Unknown, "waits for its controller"),
        (
            "cronjobs/report",
            "/spec/jobTemplate/spec/template/spec/containers/0/image",
            json!("b"),
            Unknown,
            "present template",
        ),
        ("jobs/report-1", "/status/conditions/0/type", json!("Failed"), Broken, "job/report-1: has failed"),
    ]);
}

#[test]
fn the_policies_of_a_client_must_fit_those_of_its_destination() {
    let dns = json!({"ports": [{"port": 53, "protocol": "UDP"}]});
    let to = |labels: Value| json!({"to": [{"podSelector": {"matchLabels": labels}}]});
    for (rules, verdict, text) in [
        (json!([dns, to(json!({"app": "web"}))]), Healthy, ""),
        (json!([to(json!({"app": "web"}))]), Unknown, "networkpolicy/out: denies the DNS queries"),
        (json!([dns, to(json!({"app": "wbe"}))]), Unknown, "The pods of statefulset/web have app=web"),
    ] {
        let mut cluster = Cluster::new();
        let policy = json!({"spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": rules}});
        cluster.add("/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/out", policy);
        cluster.expect(verdict, text);
    }
}

#[test]
fn a_service_is_judged_by_whom_it_must_serve() {
    let mut cluster = Cluster::new();
    let kept =
        json!({"metadata": {"labels": {"trireme.io/gateway": "a"}}, "spec": {"selector": {"app": "none"}}});
    cluster.add("/api/v1/namespaces/shop/services/kept", kept);
    cluster.set("services/web", "/spec/internalTrafficPolicy", json!("Local"));
    cluster.expect(Healthy, "2 services");
    cluster.add("/api/v1/nodes/n2", json!({}));
    cluster.expect(Unknown, "no ready pod for clients on node/n2");
}

#[test]
fn a_warning_from_before_the_class_of_a_claim_is_no_cause() {
    for (time, verdict, text) in
        [("2020-01-01T00:00:00Z", Unknown, "when a pod"), ("2020-01-01T00:00:01Z", Broken, "refused")]
    {
        let mut cluster = Cluster::new();
        cluster.add(
            "/apis/storage.k8s.io/v1/storageclasses/c",
            json!({"volumeBindingMode": "WaitForFirstConsumer"}),
        );
        cluster.add(
            "/api/v1/namespaces/shop/persistentvolumeclaims/new",
            json!({"spec": {"storageClassName": "c"}}),
        );
        let claim = json!({"uid": "persistentvolumeclaims/new"});
        let event =
            json!({"type": "Warning", "message": "refused", "lastTimestamp": time, "involvedObject": claim});
        cluster.add("/api/v1/namespaces/shop/events/e", event);
        cluster.expect(verdict, text);
    }
}

#[test]
fn a_broken_verdict_names_what_was_just_deleted() {
    let mut cluster = Cluster::new();
    [WEB, "pods/web-0"].iter().for_each(|object| cluster.set(object, "", Value::Null));
    let deleted =
        json!({"items": [{"resource": "statefulsets", "name": "web", "time": jiff::Timestamp::now()}]});
    cluster.objects.insert("GET /trireme/v1/namespaces/shop/deleted".into(), deleted);
    cluster.expect(Broken, "in `trireme history`: statefulsets/web");
}

#[test]
fn no_failed_read_leaves_the_verdict_healthy() {
    let healthy = Cluster::new();
    healthy.report();
    let resources =
        BTreeSet::from_iter(healthy.requests.lock().unwrap().iter().map(|path| resource(path).to_owned()));
    assert!(resources.len() > 25, "{resources:?}");
    // This is no cluster of Trireme, so it has no reports.
    for resource in resources.into_iter().filter(|resource| resource != "reports") {
        for code in [403, 500] {
            let mut cluster = Cluster::new();
            cluster.failure = Some((resource.clone(), code));
            cluster.objects.insert(format!("POST {PODS}"), 500.into());
            let report = cluster.report();
            assert_eq!(report.verdict, Unknown, "{resource}, {code}:\n{report}");
        }
    }
}

#[test]
fn admission_is_asked_if_something_could_refuse_a_pod() {
    let quota = |cpu: u8| {
        format!("exceeded quota: q, requested: cpu={cpu},pods=1, used: cpu=1,pods=1, limited: cpu=1,pods=1")
    };
    for (message, verdict, text) in [
        (
            "pods \"a\" is forbidden: violates PodSecurity",
            Broken,
            "violates PodSecurity. Affects cronjob/report",
        ),
        ("User \"a\" cannot create resource \"pods\"", Unknown, "you may not create pods"),
        // Only the pod of the StatefulSet has a predecessor.
        (&quota(1), Broken, "cronjob/report: cannot create pods"),
        (&quota(2), Broken, "statefulset/web: cannot create pods"),
    ] {
        let mut cluster = Cluster::new();
        cluster.add("/api/v1/namespaces/shop/resourcequotas/q", json!({}));
        cluster
            .objects
            .insert(format!("POST {PODS}"), json!({"status": "Failure", "code": 403, "message": message}));
        cluster.expect(verdict, text);
    }
}

#[test]
fn the_pod_that_admission_returns_needs_a_node() {
    let mut cluster = Cluster::new();
    cluster.add("/api/v1/namespaces/shop/limitranges/defaults", json!({}));
    cluster.objects.insert(format!("POST {PODS}"), json!({"spec": {"nodeSelector": {"added": "yes"}}}));
    cluster.expect(Broken, "no node can take its next pod");
}

#[test]
fn a_warning_of_an_ingress_counts_until_it_ends() {
    let mut cluster = Cluster::new();
    let mut report = |revision: &str, reason: &str, message: &str| {
        let event = json!({"metadata": {"resourceVersion": revision}, "reason": reason, "message": message,
            "lastTimestamp": jiff::Timestamp::now(), "involvedObject": {"kind": "Ingress", "uid": "ingresses/site"}});
        cluster.add(&format!("/api/v1/namespaces/shop/events/{reason}"), event);
        cluster.report().verdict
    };
    assert_eq!(report("1", "RequestsRefused", "closed"), Broken);
    assert_eq!(report("2", "WarningEnded", "No longer applies: closed"), Healthy);
    assert_eq!(report("3", "RequestsRefused", "closed"), Broken);
    assert_eq!(report("4", "WarningEnded", "No longer applies: closed"), Healthy);
    assert_eq!(report("5", "BackendNotFound", "Service a: it leads to another namespace"), Broken);
}

#[test]
fn a_policy_must_admit_all_namespaces_to_the_cluster_dns() {
    for (from, is_closed) in [
        (json!([{"podSelector": {}}]), true),
        (json!([{"namespaceSelector": {"matchLabels": {"team": "system"}}}]), true),
        (json!([{"namespaceSelector": {}}]), false),
        (Value::Null, false),
    ] {
        let mut cluster = Cluster::new();
        let service = cluster.objects[&cluster.path("services/proxy")].clone();
        cluster.add("/api/v1/namespaces/kube-system/services/kube-dns", service);
        let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": from}]});
        cluster.add(
            "/apis/networking.k8s.io/v1/namespaces/kube-system/networkpolicies/p",
            json!({"spec": spec}),
        );
        let scope = Scope::Namespace("kube-system".into());
        let report = super::block_on(async {
            crate::verdict(&super::api(move |request| cluster.respond(request)), &scope).await.to_string()
        });
        assert_eq!(report.contains("only some clients to the cluster DNS"), is_closed, "{from}: {report}");
    }
}

#[test]
fn one_cause_of_fifty_pods_is_one_problem_and_needs_few_requests() {
    let crashed = |restarts: usize| {
        json!({"lastState": {"terminated": {"exitCode": 1}}, "name": "web", "restartCount": restarts,
        "state": {"waiting": {"reason": "CrashLoopBackOff"}}})
    };
    let mut cluster = Cluster::new();
    let mut pod = cluster.objects[&cluster.path("pods/web-0")].clone();
    for number in 0..50 {
        pod["status"] = json!({"phase": "Running", "containerStatuses": [crashed(number)]});
        cluster.add(&format!("{PODS}/web-{number}"), pod.clone());
    }
    cluster.set(WEB, "/status/readyReplicas", 0.into());
    cluster.expect(Broken, "Affects ingress/site, service/web, statefulset/web, 49 more pods\n");
    assert!(cluster.requests.lock().unwrap().len() < 50);
    assert_eq!(cluster.report().problems.len(), 1);
}
