//! Which certificates are ordered, and the answers to challenges.

use super::{
    lab::Proxy,
    objects::{Objects, ingress},
};
use crate::plan::{acme::issuer_label, plan};
use k8s_openapi::ByteString;
use serde_json::json;

const SETTINGS: &str = "{kind: ConfigMap, name: trireme-acme, namespace: kube-system,
  data: {directory: 'https://ca.test/', agreeToTerms: 'true'}}";

fn with_ingress(mut objects: Objects, namespace: &str, host: &str) -> Objects {
    let mut object = ingress("i", host, ("Prefix", "/"), "web", &[("trireme.io/acme", "true")]);
    (object["namespace"], object["spec"]["tls"]) = (namespace.into(), json!([{"secretName": "tls"}]));
    objects.add(object);
    objects
}

#[test]
fn certificates_are_ordered_when_they_are_missing_or_outdated() {
    let issued = |host: &str, directory: Option<&str>| {
        let mut objects = Objects::new(SETTINGS).certificate("app", "tls", host);
        let labels = directory.map(|directory| json!({"trireme.io/acme": issuer_label(directory)}));
        objects.0.last_mut().unwrap()["metadata"]["labels"] = json!(labels);
        objects
    };
    // The certificates are valid from 1975 to 4096.
    let early = "3380";
    let late = "3400";
    let own = Some("https://ca.test/");
    for (objects, host, year, orders, refusal) in [
        (Objects::new(SETTINGS), "a.test", early, 1, None),
        (issued("a.test", own), "a.test", early, 0, None),
        (issued("a.test", own), "a.test", late, 1, None),
        (issued("b.test", own), "a.test", early, 1, None),
        (issued("a.test", Some("https://staging.test/")), "a.test", early, 1, None),
        (issued("a.test", None), "a.test", late, 0, Some("without the label")),
        (Objects::new(&SETTINGS.replace("true", "no")), "a.test", early, 0, Some("agreeToTerms")),
        (Objects::new(SETTINGS), "*.test", early, 0, Some("wildcards")),
        (
            with_ingress(Objects::new(SETTINGS), "other", "a.test"),
            "a.test",
            early,
            1,
            Some("another namespace"),
        ),
    ] {
        let objects = with_ingress(objects, "app", host);
        let mut snapshot = objects.snapshot();
        snapshot.now = format!("{year}-01-01T00:00:00Z").parse().unwrap();
        let plan = plan(&snapshot, &objects.lookup());
        let warning = plan.warnings.iter().find(|warning| warning.reason == "CertificateNotOrdered");
        assert_eq!(
            (plan.orders.iter().filter(|(order, _)| order.is_due).count(), warning.is_some()),
            (orders, refusal.is_some()),
            "{year} {refusal:?}"
        );
        assert!(warning.zip(refusal).is_none_or(|(warning, part)| warning.message.contains(part)));
    }
}

#[tokio::test]
async fn challenges_are_answered_only_for_the_hosts_of_the_account() {
    let mut objects = with_ingress(Objects::new(SETTINGS), "app", "a.test");
    let thumbprint = "t".repeat(43);
    let data = json!({"thumbprint": ByteString(thumbprint.clone().into())});
    objects.add(json!({"kind": "Secret", "name": "trireme-acme-account", "data": data}));
    let proxy = Proxy::start(&objects).await;
    let get = async |host: &str, token: &str| {
        proxy.get(&format!("GET {host}/.well-known/acme-challenge/{token}")).await
    };
    assert!(get("a.test", "x-1").await.ends_with(&format!("\r\nx-1.{thumbprint}")));
    assert!(!get("b.test", "x-1").await.contains(&thumbprint));
    assert!(!get("a.test", "%3Cb%3E").await.contains(&thumbprint));
}
