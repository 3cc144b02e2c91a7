//! Limits that keep one user from hurting others.

use std::sync::atomic::{AtomicUsize, Ordering};

use http::{Method, Request};
use serde_json::{Value, json};
use test_support::wait;
use tokio::sync::Semaphore;

use crate::support::{Client, Cluster};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const SLICE: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
const LOGS: &str = "/trireme/v1/namespaces/default/logs?node=none";

/// Returns a user who may read pods and their logs in the namespace `default`.
async fn viewer(cluster: &Cluster, name: &str) -> Client {
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let rules = json!([{"apiGroups": [""], "resources": ["pods", "pods/log"], "verbs": ["get", "watch"]}]);
    let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "Role", "name": name}, "subjects": [{"kind": "User", "name": name}]});
    cluster
        .admin()
        .post(&format!("{rbac}/roles"), &json!({"metadata": {"name": name}, "rules": rules}))
        .await
        .expect(201);
    cluster.admin().post(&format!("{rbac}/rolebindings"), &binding).await.expect(201);
    let user = cluster.user(name, &["system:authenticated"]);
    user.until_code(LOGS, 200).await;
    user
}

#[tokio::test(flavor = "multi_thread")]
async fn the_addresses_of_pods_load_balancers_and_servers_are_reserved() {
    let cluster = Cluster::start_with(|config| {
        config.pod_cidrs = vec!["10.244.0.0/16".parse().unwrap()];
        config.load_balancer_pool = vec!["192.0.2.200/30".parse().unwrap()];
        config.virtual_address = "192.0.2.100:6443".parse().ok();
    })
    .await;
    let admin = cluster.admin();
    let path = format!("{SERVICES}/older");
    let spec = json!({"type": "LoadBalancer", "loadBalancerIP": "192.0.2.201", "ports": [{"port": 80}]});
    admin.post(SERVICES, &json!({"metadata": {"name": "older"}, "spec": spec})).await.expect(201);
    let claim = async |ip: &str| admin.merge(&path, &json!({"spec": {"externalIPs": [ip]}})).await;
    for (ip, reason) in [("10.244.1.7", "the pod network"), ("192.0.2.201", "the pool of load balancers")] {
        assert!(claim(ip).await.expect(422)["message"].as_str().unwrap().contains(reason), "{ip}");
    }
    claim("192.0.2.204").await.expect(200);
    let assigned = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.201"}]}}});
    admin.merge(&format!("{path}/status"), &assigned).await.expect(200);
    claim("192.0.2.201").await.expect(200);

    let expected = json!({"servers": [cluster.store.status().members[0].addr, "192.0.2.100:6443"], "pool": ["192.0.2.200/30"]});
    let published = async || {
        let slice = admin.get(SLICE).await.body;
        let text = slice["metadata"]["annotations"]["trireme.io/reserved-addresses"].as_str();
        wait::check(text.and_then(|text| serde_json::from_str::<Value>(text).ok()), |found| {
            found.as_ref() == Some(&expected)
        })
    };
    wait::until_async("the addresses are published", published).await;
    admin.merge(SLICE, &json!({"metadata": {"annotations": null}})).await.expect(200);
    wait::until_async("the annotation is restored", published).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn costly_requests_are_refused_with_their_limit() {
    let cluster = Cluster::start().await;
    let user = viewer(&cluster, "ada").await;
    let search = |classes: usize| format!("{LOGS}&pattern=%28%3Fi%29{}", "%5B%5CS%5D".repeat(classes));
    user.get(&search(2)).await.expect(200);
    let selector = |count| (0..count).map(|n| format!("k{n}")).collect::<Vec<_>>().join(",");
    for (path, limit) in [
        (search(300), "limit of 8 classes"),
        (search(5000), "limit of 8192 bytes"),
        (format!("{LOGS}&labelSelector={}", selector(101)), "at most 100 requirements"),
        (
            format!("/api/v1/namespaces/default/pods?watch=1&labelSelector={}", selector(101)),
            "at most 100 requirements",
        ),
    ] {
        let refused = user.get(&path).await.expect(400).to_string();
        assert!(refused.contains(limit) && refused.len() < 1000, "{refused:.300}");
    }
    // Defaults and admission would add to each container.
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": vec![json!({}); 100_001]}});
    let refused = cluster.admin().post("/api/v1/namespaces/default/pods", &pod).await.expect(422);
    assert!(refused.to_string().contains("100001: must have at most 100000 values"), "{refused}");
    let level = |n: usize| format!("l{n}: &l{n} [{}]\n", vec![format!("*l{}", n - 1); 10].join(","));
    let body = format!("l0: &l0 x\n{}", (1..=7).map(level).collect::<String>());
    let review = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let refused = user.request(Method::POST, review, &[("content-type", "application/yaml")], &body).await;
    assert!(refused.expect(400).to_string().contains("with its aliases expanded"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ninth_examination_of_a_user_is_refused_also_after_disconnecting() {
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    static FINISH: Semaphore = Semaphore::const_new(0);
    async fn examine(name: &str) {
        if name == "slow" {
            STARTED.fetch_add(1, Ordering::Relaxed);
            let _ = FINISH.acquire().await;
        }
    }
    let cluster = Cluster::start_with(|config| {
        config.extensions.add_view(apiserver::View::Why, |request| {
            Box::pin(async move {
                let (api, name) = (request.begin_examination()?, request.info.name.clone());
                let examination = tokio::spawn(async move {
                    examine(&name).await;
                    drop(api);
                });
                Ok(examination.await.is_ok().into())
            })
        });
    })
    .await;
    let ada = viewer(&cluster, "ada").await;
    let bob = viewer(&cluster, "bob").await;
    let [slow, quick] =
        ["slow", "quick"].map(|name| format!("/trireme/v1/namespaces/default/pods/{name}/why"));
    tokio::select! {
        _ = futures::future::join_all((0..8).map(|_| ada.get(&slow))) => panic!("the examinations have ended"),
        () = wait::until_async("eight run", async || STARTED.load(Ordering::Relaxed) == 8) => {}
    }
    assert!(ada.get(&quick).await.expect(429).to_string().contains("at most 8 of one user"));
    bob.get(&quick).await.expect(200);
    FINISH.close();
    ada.until_code(&quick, 200).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_a_limited_number_of_watches() {
    let cluster = Cluster::start().await;
    let ada = viewer(&cluster, "ada").await;
    let bob = viewer(&cluster, "bob").await;
    let request = || {
        Request::get("/api/v1/namespaces/default/pods?watch=1&resourceVersion=0")
            .body(Default::default())
            .unwrap()
    };
    let mut open = Vec::new();
    for _ in 0..10_000 {
        open.push(ada.send(request()).await);
    }
    assert!(open.iter().all(|watch| watch.status() == 200));
    assert_eq!(ada.send(request()).await.status(), 429);
    assert_eq!(bob.send(request()).await.status(), 200);
    open.pop();
    assert_eq!(ada.send(request()).await.status(), 200);
    drop(open);
    cluster.stop().await;
}
