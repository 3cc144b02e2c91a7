//! The Ingresses of the applications that the manual lists are served.

use super::{
    lab::{Backend, Proxy, assert_parts, key_pair, with_backends},
    objects::{Objects, ingress},
};
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Application {
    names: Vec<String>,
    annotations: BTreeMap<String, String>,
    path: Option<String>,
    requests: BTreeMap<String, String>,
}

#[tokio::test]
async fn the_ingresses_of_popular_applications_are_served() {
    let applications: Vec<Application> = serde_saphyr::from_str(include_str!("applications.yaml")).unwrap();
    let manual = std::fs::read_to_string(test_support::root().join("docs/network/gateways.md")).unwrap();
    let table = manual.split_once("### Applications").unwrap().1.split("\n#").next().unwrap();
    let objects = Objects::new("{kind: ConfigMap, name: headers, data: {Request-Id: $req_id}}")
        .secret("users", &[("auth", "a:{PLAIN}b")])
        .certificate("app", "backend", "backend.test");
    let secure = Backend::start("a", key_pair(&objects, "backend")).await;
    let (objects, _a, _b) = with_backends(objects.service("secure", "TCP", &[secure.address])).await;
    let mut proxy = Proxy::start(&objects.clone().and([ingress("i", "", ("Prefix", "/"), "a", &[])])).await;
    for Application { names, annotations, path, mut requests } in applications {
        assert!(names.iter().all(|name| table.contains(name.as_str())), "the manual lacks one of {names:?}");
        let has_tls =
            annotations.get("backend-protocol").is_some_and(|name| name.eq_ignore_ascii_case("https"));
        let annotations =
            Vec::from_iter(annotations.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let path = ("ImplementationSpecific", path.as_deref().unwrap_or("/"));
        let objects = objects.clone().and([ingress(
            "i",
            "app.test",
            path,
            if has_tls { "secure" } else { "a" },
            &annotations,
        )]);
        let warnings = objects.warnings();
        assert!(
            warnings.iter().all(|warning| warning.contains("AnnotationIgnored")),
            "{names:?}: {warnings:?}"
        );
        proxy.load(&objects).await;
        if requests.is_empty() {
            requests.insert("/".into(), "a HTTP".into());
        }
        for (request, part) in requests {
            assert_parts(&names[0], &proxy.get(&format!("GET app.test{request}")).await, &[&part]);
        }
    }
}
