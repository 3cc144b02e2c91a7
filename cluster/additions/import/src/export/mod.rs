//! Converts the objects of a cluster to the keys and values that kube-apiserver reads from etcd.
//!
//! Values are JSON, which kube-apiserver reads for all kinds. It allocates node ports again from the Services when it starts.

mod replacements;

use std::collections::BTreeSet;

use api::annotations::CRON_TIME_ZONE;
use api::json::{Value, remove, set_default, text};
use jiff::Timestamp;
use kinds::ResourceSet;
use kinds::time_zones;

use crate::networks::Networks;
use crate::report::Report;
use crate::row::PREFIX;
use crate::rules::excluded;

/// Built-in resources whose directory in etcd is not their plural.
const DIRECTORIES: [(&str, &str); 7] = [
    ("apiextensions.k8s.io/customresourcedefinitions", "apiextensions.k8s.io/customresourcedefinitions"),
    ("apiregistration.k8s.io/apiservices", "apiregistration.k8s.io/apiservices"),
    ("core/endpoints", "services/endpoints"),
    ("core/nodes", "minions"),
    ("core/replicationcontrollers", "controllers"),
    ("core/services", "services/specs"),
    ("networking.k8s.io/ingresses", "ingress"),
];

/// Resources whose stable version Kubernetes 1.36 lacks, with the version that it has.
const BETA_VERSIONS: [(&str, &str); 4] = [
    ("certificates.k8s.io/clustertrustbundles", "certificates.k8s.io/v1beta1"),
    ("certificates.k8s.io/podcertificaterequests", "certificates.k8s.io/v1beta1"),
    ("resource.k8s.io/devicetaintrules", "resource.k8s.io/v1beta2"),
    ("storagemigration.k8s.io/storageversionmigrations", "storagemigration.k8s.io/v1beta1"),
];

/// Contents of the new etcd.
pub struct Exported {
    /// Keys and values.
    pub rows: Vec<(String, String)>,
    pub report: Report,
    pub networks: Networks,
}

/// Returns whether a key of the store belongs to an object of the API.
pub fn is_object_key(key: &str) -> bool {
    !key.starts_with("/trireme/")
}

/// Converts objects, each with its key in the store.
pub fn export(mut objects: Vec<(String, Value)>, now: Timestamp) -> Exported {
    move_time_zone_to_cron_jobs(&mut objects);
    let networks = Networks::of(objects.iter().map(|(_, object)| object), &[]);
    let resource_set = ResourceSet::builtin();
    let builtin: BTreeSet<String> =
        resource_set.iter().filter_map(|resource| Some(split(&resource.key("", ""))?.0.to_owned())).collect();
    let mut report = Report::of_export();
    let mut rows = Vec::new();
    for (key, mut object) in objects {
        let kind = text(&object, "kind").to_owned();
        let Some((resource, name)) = split(&key) else {
            report.unreadable(&key, "it is not the key of an object");
            continue;
        };
        let reason =
            if resource == "core/events" { Some("they would never expire") } else { excluded(&object, now) };
        if let Some(reason) = reason {
            report.leave_out(&kind, reason);
            continue;
        }
        if let Some((_, version)) = BETA_VERSIONS.iter().find(|(name, _)| *name == resource) {
            object["apiVersion"] = (*version).into();
        }
        let is_builtin = builtin.contains(resource);
        replacements::advice(&object, is_builtin).for_each(|advice| report.needs_replacement(&kind, advice));
        remove(&mut object, "metadata.resourceVersion");
        let value =
            if resource == "apps/controllerrevisions" { revision_text(&object) } else { object.to_string() };
        rows.push((format!("{PREFIX}{}/{name}", directory(resource, is_builtin)), value));
    }
    Exported { rows, report, networks }
}

/// Names the cluster's time zone in the CronJobs that follow it, because kubeadm runs them in UTC.
fn move_time_zone_to_cron_jobs(objects: &mut [(String, Value)]) {
    let Some((_, system)) = objects.iter_mut().find(|(key, _)| key == "/core/namespaces/kube-system") else {
        return;
    };
    let zone = system["metadata"]["annotations"][CRON_TIME_ZONE].as_str().unwrap_or_default().to_owned();
    if time_zones::find(&zone).is_none() {
        return;
    }
    if let Some(annotations) = system["metadata"]["annotations"].as_object_mut() {
        annotations.remove(CRON_TIME_ZONE);
    }
    for (_, cron) in objects.iter_mut().filter(|(key, _)| key.starts_with("/batch/cronjobs/")) {
        if zone != "UTC" && !text(cron, "spec.schedule").contains("TZ") {
            set_default(cron, "spec.timeZone", zone.as_str());
        }
    }
}

/// Splits a key into `GROUP/PLURAL` and `[NAMESPACE/]NAME`.
fn split(key: &str) -> Option<(&str, &str)> {
    let (at, _) = key.match_indices('/').nth(2)?;
    Some((&key[1..at], &key[at + 1..]))
}

fn directory(resource: &str, is_builtin: bool) -> &str {
    match DIRECTORIES.iter().find(|(name, _)| *name == resource) {
        Some((_, directory)) => directory,
        None if is_builtin => resource.split_once('/').map_or(resource, |(_, plural)| plural),
        None => resource,
    }
}

/// Returns a ControllerRevision as Go writes it: with sorted keys, and with escapes for HTML. Kubernetes compares its `data` with
/// a pod template byte by byte, and replaces all pods if they differ.
fn revision_text(revision: &Value) -> String {
    // An object that was parsed on demand may keep the order and the escapes of its text.
    let sorted = serde_json::to_value(revision).expect("a value is JSON").to_string();
    ['<', '>', '&', '\u{2028}', '\u{2029}']
        .into_iter()
        .fold(sorted, |text, sign| text.replace(sign, &format!("\\u{:04x}", u32::from(sign))))
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn a_revision_has_the_bytes_of_go() {
        let revision = json!({"kind": "ControllerRevision", "data": {"b": "x && y >z", "$patch": "é"}});
        let exported = export(vec![("/apps/controllerrevisions/a/b".to_owned(), revision)], Timestamp::MIN);
        let value = r#"{"data":{"$patch":"é","b":"x \u0026\u0026 y \u003ez"},"kind":"ControllerRevision"}"#;
        assert_eq!(exported.rows, [("/registry/controllerrevisions/a/b".to_owned(), value.to_owned())]);
    }

    #[test]
    fn the_beta_versions_can_be_imported_again() {
        let resource_set = ResourceSet::builtin();
        for (resource, version) in BETA_VERSIONS {
            let (group, plural) = resource.split_once('/').unwrap();
            let kind = &resource_set.get(group, "v1", plural).unwrap().kind;
            assert_eq!(crate::rules::current_version(version, kind), Some(format!("{group}/v1").as_str()));
        }
    }

    #[test]
    fn the_report_names_what_kubernetes_lacks() {
        let annotated = |key: &str| json!({"kind": "Deployment", "apiVersion": "apps/v1", "metadata": {"annotations": {key: "true"}}});
        for (key, object, expected) in [
            ("/apps/deployments/a/b", annotated("trireme.io/roll-on-change"), "Reloader"),
            ("/apps/deployments/a/b", annotated("trireme.io/delete-protection"), "ValidatingAdmissionPolicy"),
            ("/core/services/a/b", json!({"kind": "Service", "spec": {"type": "LoadBalancer"}}), "MetalLB"),
            ("/core/events/a/b", json!({"kind": "Event"}), "Not exported"),
            (
                "/scheduling.k8s.io/workloads/a/b",
                json!({"apiVersion": "scheduling.k8s.io/v1alpha2"}),
                "--runtime-config",
            ),
        ] {
            let report = export(vec![(key.to_owned(), object)], Timestamp::MIN).report.to_string();
            assert!(report.contains(expected), "{key}: {report}");
        }
        let plain = export(vec![("/apps/deployments/a/b".to_owned(), annotated("other"))], Timestamp::MIN);
        assert_eq!(plain.report.to_string(), "");
    }
}
