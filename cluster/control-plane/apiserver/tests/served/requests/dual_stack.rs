//! Cluster IPs in a cluster with both address families.

use serde_json::{Value, json};

use crate::support::Cluster;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{"port": 80}]);
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

/// Returns the families of the cluster IPs, such as `64`.
fn families(service: &Value) -> String {
    let ips = service["spec"]["clusterIPs"].as_array().unwrap();
    assert_eq!(ips.len(), service["spec"]["ipFamilies"].as_array().unwrap().len(), "{service}");
    ips.iter().map(|ip| if ip.as_str().unwrap().contains(':') { '6' } else { '4' }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn services_get_and_release_an_address_for_each_family() {
    let cluster = Cluster::start_with(|config| {
        config.service_cidrs = ["fd00:96::/112", "10.96.0.0/16"].map(|cidr| cidr.parse().unwrap()).to_vec();
        config.dns_ip = "fd00:96::a".parse().unwrap();
    })
    .await;
    let admin = cluster.admin();
    assert_eq!(
        admin.get(&format!("{SERVICES}/kubernetes")).await.expect(200)["spec"]["clusterIP"],
        "fd00:96::1"
    );
    let both =
        |ips: Value| json!({"ipFamilyPolicy": "RequireDualStack", "clusterIP": ips[0], "clusterIPs": ips});
    for (name, spec, expected) in [
        ("a", json!({}), Ok("6")),
        ("b", json!({"ipFamilies": ["IPv4"]}), Ok("4")),
        ("c", json!({"ipFamilyPolicy": "PreferDualStack"}), Ok("64")),
        ("d", both(json!(["10.96.0.20", "fd00:96:0::20"])), Ok("46")),
        ("e", both(json!(["10.96.0.21", "fd00:96::20"])), Err("already allocated")),
        ("f", both(json!(["10.96.0.21", "10.96.0.22"])), Err("no more than one IP for each IP family")),
        ("g", json!({"ipFamilies": ["IPv4", "IPv6"]}), Err("spec.ipFamilyPolicy")),
    ] {
        let answer = admin.post(SERVICES, &service(name, spec)).await;
        match expected {
            Ok(expected) => assert_eq!(families(&answer.expect(201)), expected, "{name}"),
            Err(part) => assert!(answer.code == 422 && answer.text.contains(part), "{name}: {}", answer.text),
        }
    }
    let path = format!("{SERVICES}/d");
    let second = format!("{ADDRESSES}/fd00:96::20");
    let policy = |name: &str| json!({"spec": {"ipFamilyPolicy": name}});
    assert_eq!(families(&admin.put(&path, &service("d", json!({}))).await.expect(200)), "46");
    admin.merge(&path, &json!({"spec": {"clusterIPs": ["10.96.0.20", "fd00:96::21"]}})).await.expect(422);
    admin.get(&second).await.expect(200);
    assert_eq!(families(&admin.merge(&path, &policy("SingleStack")).await.expect(200)), "4");
    admin.get(&second).await.expect(404);
    let upgraded = admin.merge(&path, &policy("RequireDualStack")).await.expect(200);
    assert_eq!(families(&upgraded), "46");
    admin.delete(&path).await.expect(200);
    admin
        .get(&format!("{ADDRESSES}/{}", upgraded["spec"]["clusterIPs"][1].as_str().unwrap()))
        .await
        .expect(404);
}
