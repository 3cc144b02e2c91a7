//! The manual's tables of annotations and settings agree with `trireme check ingress`, and so with the plans.

use crate::check::{Effect, Objects};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Values that are valid, where `1` is not. Annotations that others depend on come first.
const VALUES: &str = "enable-cors=true canary=true canary-by-header=x affinity=cookie auth-url=http://a/ auth-type=basic auth-secret=s \
    auth-tls-secret=s proxy-ssl-secret=s default-backend=a global-auth-url=http://a/ \
    affinity-mode=balanced affinity-canary-behavior=sticky auth-secret-type=auth-map auth-tls-verify-client=on \
    auth-method=GET global-auth-method=GET server-snippet=break; proxy-ssl-verify=on proxy-ssl-server-name=on proxy-request-buffering=off proxy-cookie-path=off \
    proxy-cookie-domain=off auth-snippet=; global-auth-snippet=; configuration-snippet=; satisfy=any \
    backend-protocol=HTTP custom-http-errors=404 proxy-next-upstream=off permanent-redirect-code=308 \
    temporal-redirect-code=307 ssl-passthrough=false limit-req-status-code=429 limit-conn-status-code=429";
const ENABLING: usize = 11;

/// Returns the names in the tables of a section, each with the effect in its first column.
fn documented(heading: &str) -> Vec<(String, Effect)> {
    let manual = std::fs::read_to_string(test_support::root().join("docs/network/gateways.md")).unwrap();
    let section = manual.split_once(heading).unwrap().1.split("\n#").next().unwrap();
    let rows = section
        .lines()
        .map(|line| line.split('|').map(str::trim).collect::<Vec<_>>())
        .filter(|row| row.len() > 3);
    let effects = [("works", Effect::Works), ("ignored", Effect::Ignored), ("closes", Effect::Closes)];
    let rows = rows.filter_map(|row| Some((row[2], effects.iter().find(|(word, _)| *word == row[1])?.1)));
    rows.flat_map(|(names, effect)| {
        names.split('`').skip(1).step_by(2).map(move |name| (name.to_owned(), effect))
    })
    .collect()
}

#[test]
fn each_annotation_and_setting_has_its_documented_effect() {
    let values: Vec<_> = VALUES.split_whitespace().map(|pair| pair.split_once('=').unwrap()).collect();
    for (heading, prefix, least) in
        [("### Annotations", "nginx.ingress.kubernetes.io/", 131), ("### Settings of a class", "", 40)]
    {
        let names = documented(heading);
        assert!(names.len() >= least, "{heading} has {} names", names.len());
        for (name, expected) in names {
            let is_range = ["source-range", "list", "cidr"].iter().any(|part| name.contains(part));
            let value = values
                .iter()
                .find(|(known, _)| *known == name)
                .map_or(if is_range { "10.0.0.0/8" } else { "1" }, |pair| pair.1);
            let all = values[..ENABLING].iter().copied().chain([(name.as_str(), value)]);
            let all: BTreeMap<_, _> = all.map(|(name, value)| (format!("{prefix}{name}"), value)).collect();
            let mut objects = Objects::default();
            let object: Value = match prefix {
                "" => {
                    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": all})
                }
                _ => {
                    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "i", "annotations": all}})
                }
            };
            objects.add(object, "app").unwrap();
            let (reports, _) = objects.check(prefix.is_empty().then_some(("app", "settings"))).unwrap();
            let finding = reports[0]
                .findings
                .iter()
                .find(|finding| finding.subject == format!("{prefix}{name}"))
                .unwrap();
            assert_eq!(finding.effect, expected, "{name} {}", finding.reason);
        }
    }
}
