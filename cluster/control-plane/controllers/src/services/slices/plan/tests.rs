use super::*;
use crate::testing::{object, pod};
use serde_json::{Value, json};

fn service(spec: Value) -> Service {
    let mut value = json!({
        "metadata": { "name": "web", "namespace": "ns", "uid": "svc-uid", "labels": { "team": "a" } },
        "spec": { "selector": { "app": "web" }, "clusterIP": "10.96.0.7", "ipFamilies": ["IPv4"],
            "ports": [{ "name": "http", "port": 80, "targetPort": "http" }] },
    });
    for (key, part) in spec.as_object().unwrap() {
        value["spec"][key] = part.clone();
    }
    object(value)
}

fn backend(name: &str, ip: &str, port: i32, has: Value) -> Arc<Pod> {
    let mut all = json!({ "ip": ip, "node": "n1", "ready": true,
        "spec": { "containers": [{ "name": "c", "ports": [{ "name": "http", "containerPort": port }] }] } });
    for (key, part) in has.as_object().unwrap() {
        if part.is_null() {
            all.as_object_mut().unwrap().remove(key);
        } else {
            all[key] = part.clone();
        }
    }
    pod(name, all)
}

fn decide(service: &Service, pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>]) -> Vec<Edit> {
    plan(service, pods, slices, None, &|node| Some(format!("zone-of-{node}")))
}

/// Returns the slice that the API stores for a creation.
fn stored(edit: &Edit, name: &str) -> Arc<EndpointSlice> {
    let Edit::Create(slice) = edit else { panic!("not a creation: {edit:?}") };
    let mut slice = slice.clone();
    slice.metadata.name = Some(name.into());
    slice.metadata.uid = Some(format!("{name}-uid"));
    Arc::new(slice)
}

#[test]
fn a_slice_lists_the_endpoints_of_a_service() {
    let pods = [
        backend("a", "10.244.0.1", 8080, json!({})),
        backend("starting", "10.244.0.2", 8080, json!({ "ready": null })),
        backend("leaving", "10.244.0.3", 8080, json!({ "deleting": true })),
        backend("other", "10.244.0.4", 8080, json!({ "labels": { "app": "db" } })),
        backend("ended", "10.244.0.5", 8080, json!({ "phase": "Succeeded" })),
        pod("without-ip", json!({})),
    ];
    let edits = decide(&service(json!({})), &pods, &[]);
    let Edit::Create(slice) = &edits[0] else { panic!("{edits:?}") };
    assert_eq!(edits.len(), 1);
    assert_eq!(
        serde_json::to_value(&slice.metadata.labels).unwrap(),
        json!({ "team": "a",
        "kubernetes.io/service-name": "web", "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io" })
    );
    assert_eq!(
        serde_json::to_value(&slice.ports).unwrap(),
        json!([{ "name": "http", "port": 8080, "protocol": "TCP" }])
    );
    let conditions = |ready, serving, terminating| json!({ "ready": ready, "serving": serving, "terminating": terminating });
    let endpoint = |name: &str, ip: &str, conditions: Value| {
        json!({ "addresses": [ip], "conditions": conditions,
        "nodeName": "n1", "zone": "zone-of-n1",
        "targetRef": { "kind": "Pod", "namespace": "ns", "name": name, "uid": format!("{name}-uid") } })
    };
    assert_eq!(
        serde_json::to_value(&slice.endpoints).unwrap(),
        json!([
            endpoint("a", "10.244.0.1", conditions(true, true, false)),
            endpoint("leaving", "10.244.0.3", conditions(false, true, true)),
            endpoint("starting", "10.244.0.2", conditions(false, false, false)),
        ])
    );
    let stored = stored(&edits[0], "web-1");
    assert_eq!(decide(&service(json!({})), &pods, std::slice::from_ref(&stored)), [], "up to date");
    // One pod becomes ready: one write.
    let mut later = pods.to_vec();
    later[1] = backend("starting", "10.244.0.2", 8080, json!({}));
    let edits = decide(&service(json!({})), &later, &[stored]);
    assert!(matches!(edits.as_slice(), [Edit::Update(_)]), "{edits:?}");
}

#[test]
fn pods_with_different_ports_are_in_different_slices() {
    let pods = [backend("a", "10.244.0.1", 8080, json!({})), backend("b", "10.244.0.2", 9090, json!({}))];
    let edits = decide(&service(json!({})), &pods, &[]);
    assert_eq!(edits.len(), 2);
    let slices = [stored(&edits[0], "web-1"), stored(&edits[1], "web-2")];
    let edits = decide(&service(json!({})), &pods[..1], &slices);
    assert_eq!(edits, [Edit::Delete(slices[1].clone())]);
}

#[test]
fn slices_are_limited_and_change_rarely() {
    let service = service(json!({}));
    let pods: Vec<_> =
        (0..250).map(|n| backend(&format!("p{n:03}"), &format!("10.244.1.{n}"), 80, json!({}))).collect();
    let edits = decide(&service, &pods, &[]);
    let slices: Vec<_> = edits.iter().enumerate().map(|(n, e)| stored(e, &format!("web-{n}"))).collect();
    assert_eq!(
        slices.iter().map(|s| s.endpoints.as_ref().unwrap().len()).collect::<Vec<_>>(),
        [100, 100, 50]
    );
    // A new endpoint takes the place of a deleted one in the first slice: one write.
    let mut later = pods[1..].to_vec();
    later.push(backend("new", "10.244.2.1", 80, json!({})));
    let edits = decide(&service, &later, &slices);
    let [Edit::Update(updated)] = edits.as_slice() else { panic!("{edits:?}") };
    assert_eq!(
        (updated.metadata.name.as_deref(), updated.endpoints.as_ref().unwrap().len()),
        (Some("web-0"), 100)
    );
}

#[test]
fn a_service_without_endpoints_has_an_empty_slice() {
    let headless = service(json!({ "clusterIP": "None" }));
    let edits = decide(&headless, &[], &[]);
    let Edit::Create(slice) = &edits[0] else { panic!("{edits:?}") };
    assert_eq!(slice.endpoints.as_deref(), Some(&[][..]));
    assert_eq!(slice.metadata.labels.as_ref().unwrap()["service.kubernetes.io/headless"], "");
    let mut empty = (*stored(&edits[0], "web-1")).clone();
    empty.endpoints = None;
    empty.ports = None;
    assert_eq!(decide(&headless, &[], &[Arc::new(empty.clone())]), []);
    // The first pod gets that slice.
    let edits = decide(&headless, &[backend("a", "10.244.0.1", 80, json!({}))], &[Arc::new(empty)]);
    assert!(matches!(edits.as_slice(), [Edit::Update(_)]), "{edits:?}");
}

#[test]
fn headless_services_without_ports_and_host_names() {
    let headless = service(json!({ "clusterIP": "None", "ports": [], "publishNotReadyAddresses": true }));
    let spec = json!({ "containers": [], "hostname": "db-0", "subdomain": "web" });
    let edits =
        decide(&headless, &[backend("a", "10.244.0.1", 80, json!({ "ready": null, "spec": spec }))], &[]);
    let Edit::Create(slice) = &edits[0] else { panic!("{edits:?}") };
    let endpoint = &slice.endpoints.as_ref().unwrap()[0];
    let conditions = endpoint.conditions.as_ref().unwrap();
    assert_eq!(
        (endpoint.hostname.as_deref(), conditions.ready, conditions.serving),
        (Some("db-0"), Some(true), Some(false))
    );
    assert_eq!(slice.ports.as_deref(), Some(&[][..]));
}

#[test]
fn topology_aware_routing_takes_precedence_over_traffic_distribution() {
    let service = service(json!({ "trafficDistribution": "PreferSameNode" }));
    let pods = [backend("a", "10.244.0.1", 8080, json!({})), backend("b", "10.244.0.2", 8080, json!({}))];
    let hint = |zone| json!({ "forZones": [{ "name": zone }] });
    for (zones, expected) in [(&["a", "b"][..], json!([hint("a"), hint("b")])), (&["a"], json!([null, null]))]
    {
        let sizes = zones.iter().map(|zone| ((*zone).to_owned(), 1000)).collect();
        let slice = stored(&plan(&service, &pods, &[], Some(&sizes), &|_| Some("a".into()))[0], "s");
        let hints: Vec<_> = slice.endpoints.iter().flatten().map(|endpoint| &endpoint.hints).collect();
        assert_eq!(json!(hints), expected, "{zones:?}");
    }
}

#[test]
fn traffic_distribution_sets_topology_hints_of_ready_endpoints() {
    let pods = [
        backend("a", "10.244.0.1", 8080, json!({})),
        backend("starting", "10.244.0.2", 8080, json!({ "ready": null })),
    ];
    let zones = json!([{ "name": "zone-of-n1" }]);
    for (distribution, expected) in [
        (json!(null), json!(null)),
        (json!("PreferClose"), json!({ "forZones": zones })),
        (json!("PreferSameZone"), json!({ "forZones": zones })),
        (json!("PreferSameNode"), json!({ "forZones": zones, "forNodes": [{ "name": "n1" }] })),
    ] {
        let edits = decide(&service(json!({ "trafficDistribution": distribution })), &pods, &[]);
        let Edit::Create(slice) = &edits[0] else { panic!("{edits:?}") };
        let hints: Vec<_> = slice.endpoints.iter().flatten().map(|endpoint| &endpoint.hints).collect();
        assert_eq!(serde_json::to_value(hints).unwrap(), json!([expected, null]), "{distribution}");
    }
}

#[test]
fn a_service_with_very_many_ports_keeps_a_limited_number_of_ready_pods() {
    let ports: Vec<Value> =
        (1..=20_000).map(|n| json!({ "name": format!("p{n}"), "port": n, "targetPort": "http" })).collect();
    let pods: Vec<_> =
        (0..1000).map(|n| backend(&format!("p{n}"), "10.0.0.1", 80, json!({ "ready": n >= 900 }))).collect();
    let found = backends(&service(json!({ "ports": ports })), &pods);
    assert_eq!(
        found.iter().map(|backend| (backend.ready, backend.ports.len())).collect::<Vec<_>>(),
        [(true, 20_000); 12]
    );
}

#[test]
fn a_new_pod_is_written_before_an_old_one_leaves_another_slice() {
    let service = service(json!({}));
    let old = |has| backend("old", "10.244.0.1", 8080, has);
    let slices = [stored(&decide(&service, &[old(json!({}))], &[])[0], "web-1")];
    let pods = [old(json!({ "deleting": true })), backend("new", "10.244.0.2", 9090, json!({}))];
    let edits = decide(&service, &pods, &slices);
    assert!(matches!(edits[..], [Edit::Create(_), Edit::Update(_)]), "{edits:?}");
}

#[test]
fn a_pod_without_the_named_port_is_listed_without_ports() {
    let pods = [pod("a", json!({ "ip": "10.244.0.1" }))];
    let slice = stored(&decide(&service(json!({})), &pods, &[])[0], "web-1");
    assert_eq!(slice.endpoints.iter().flatten().count(), 1);
    assert_eq!(slice.ports, Some(Vec::new()));
}

#[test]
fn a_service_that_is_being_deleted_reuses_its_slices_and_gets_no_new_ones() {
    let mut service = service(json!({}));
    let empty = stored(&decide(&service, &[], &[])[0], "web-1");
    service.metadata.deletion_timestamp = object(json!(crate::testing::START));
    let pods = [backend("a", "10.244.0.1", 8080, json!({}))];
    assert_eq!(decide(&service, &pods, &[]), []);
    let edits = decide(&service, &pods, &[empty]);
    let [Edit::Update(slice)] = edits.as_slice() else { panic!("{edits:?}") };
    assert_eq!((name(&slice.metadata), slice.endpoints.iter().flatten().count()), ("web-1", 1));
}

#[test]
fn a_change_of_ports_updates_the_slice_in_place() {
    let pods = [backend("a", "10.244.0.1", 8080, json!({}))];
    let old = stored(&decide(&service(json!({})), &pods, &[])[0], "web-1");
    let ports = json!([{ "name": "http", "port": 80, "targetPort": "http" }, { "name": "more", "port": 81, "targetPort": 81 }]);
    let mut changed = service(json!({ "ports": ports }));
    let edits = decide(&changed, &pods, std::slice::from_ref(&old));
    let [Edit::Update(new)] = edits.as_slice() else { panic!("{edits:?}") };
    assert_eq!((&new.metadata, new.ports.as_ref().map(Vec::len)), (&old.metadata, Some(2)));
    assert_eq!(decide(&changed, &pods, &[Arc::new(new.clone())]), [], "up to date");

    changed.metadata.uid = Some("successor".into());
    let edits = decide(&changed, &pods, &[old]);
    assert!(matches!(edits.as_slice(), [Edit::Create(_), Edit::Delete(_)]), "{edits:?}");
}
