//! `--controllers`: the enabled controllers, by the names of kube-controller-manager.

use std::collections::BTreeSet;

/// Name without the ending `-controller`, Kubernetes' earlier name, and the entry of `CONTROLLERS` that does the work, if it is
/// in this crate. Entries that are not listed do work of kube-apiserver, and always run.
const NAMES: &[(&str, &str, &str)] = &[
    ("bootstrap-signer", "bootstrapsigner", "bootstrap-signer"),
    ("certificatesigningrequest-approving", "csrapproving", "certificates"),
    ("certificatesigningrequest-cleaner", "csrcleaner", "certificates"),
    ("certificatesigningrequest-signing", "csrsigning", "certificates"),
    ("clusterrole-aggregation", "", "cluster-role"),
    ("cronjob", "", "cronjob"),
    ("daemonset", "", "daemonset"),
    ("deployment", "", "deployment"),
    ("device-taint-eviction", "", "resource-claims"),
    ("disruption", "", "disruption stale-pod-disruption"),
    ("endpoints", "endpoint", "endpoints"),
    ("endpointslice", "", "endpoint-slices"),
    ("endpointslice-mirroring", "endpointslicemirroring", "endpoint-slice-mirroring"),
    ("ephemeral-volume", "", "ephemeral-volumes"),
    ("garbage-collector", "garbagecollector", "garbage-collector"),
    ("horizontal-pod-autoscaler", "horizontalpodautoscaling", "autoscaler"),
    ("job", "", "job"),
    ("kube-apiserver-serving-clustertrustbundle-publisher", "", "trust-bundle"),
    ("legacy-serviceaccount-token-cleaner", "legacy-service-account-token-cleaner", "legacy-token-cleaner"),
    ("namespace", "", "namespace"),
    ("node-ipam", "nodeipam", "node-ipam"),
    ("node-lifecycle", "nodelifecycle", "node-lifecycle"),
    ("persistentvolume-attach-detach", "attachdetach", "attach-detach"),
    ("persistentvolume-binder", "", "volume-binder"),
    ("persistentvolume-protection", "pv-protection", "volume-protection"),
    ("persistentvolumeclaim-protection", "pvc-protection", "volume-protection"),
    ("pod-garbage-collector", "podgc", "pod-gc"),
    ("podcertificaterequest-cleaner", "", "pod-certificate-cleaner"),
    ("replicaset", "", "replicaset"),
    ("replicationcontroller", "", "replicationcontroller"),
    ("resourceclaim", "resource-claim-controller", "resource-claims"),
    ("resourcequota", "", "resource-quota"),
    ("root-ca-certificate-publisher", "root-ca-cert-publisher", "root-ca"),
    ("service-cidr", "", "service-cidr"),
    ("service-lb", "service", "load-balancer"),
    ("serviceaccount", "", "service-account"),
    ("serviceaccount-token", "", "service-account-tokens"),
    ("statefulset", "", "statefulset"),
    ("storage-version-migrator", "", "storage-version-migrator"),
    ("taint-eviction", "", "taint-eviction"),
    ("token-cleaner", "tokencleaner", "token-cleaner"),
    ("ttl", "", "node-secret-ttl"),
    ("ttl-after-finished", "", "ttl-after-finished"),
    ("validatingadmissionpolicy-status", "", "admission-policies"),
    ("volumeattributesclass-protection", "", "class-protection"),
    // Not in kube-controller-manager.
    ("certificate-authority-rotation", "", "certificate-authorities"),
    ("default-storage-class", "local-path", "local-volumes"),
    ("dns-pods", "", "dns-pods"),
    ("gateway", "", ""),
    ("roll-on-change", "", ""),
    ("scheduler", "kube-scheduler", ""),
];

/// Controllers of Kubernetes that Trireme does not have. They can only be disabled.
const ABSENT: &[&str] = &[
    "cloud-node-lifecycle",
    "node-route",
    "persistentvolume-expander",
    "podgroup-protection",
    "resourcepoolstatusrequest",
    "route",
    "selinux-warning",
    "storage-version-gc",
    "storageversion-garbage-collector",
];

/// Set of the enabled controllers. The default has all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection(BTreeSet<&'static str>);

impl Default for Selection {
    fn default() -> Self {
        Self(NAMES.iter().map(|(name, ..)| *name).collect())
    }
}

impl Selection {
    /// Parses `*`, `NAME` and `-NAME`. As in Kubernetes, the first entry for a name applies, and `*` enables all others.
    ///
    /// # Errors
    /// A name is unknown.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        let mut enabled =
            if entries.iter().any(|entry| entry == "*") { Self::default() } else { Self(BTreeSet::new()) };
        for entry in entries.iter().rev().filter(|entry| !["*", ""].contains(&entry.as_str())) {
            let (written, is_enabled) =
                entry.strip_prefix('-').map_or((entry.as_str(), true), |name| (name, false));
            let short = written.strip_suffix("-controller").unwrap_or(written);
            match NAMES
                .iter()
                .find(|(name, earlier, _)| *name == short || (*earlier == written && !earlier.is_empty()))
            {
                Some((name, ..)) if is_enabled => _ = enabled.0.insert(name),
                Some((name, ..)) => _ = enabled.0.remove(name),
                None if ABSENT.contains(&short) && !is_enabled => {}
                None => {
                    let all = Vec::from_iter(Self::default().0).join(", ");
                    return Err(format!("Trireme has no controller {written:?}. It has {all}"));
                }
            }
        }
        Ok(enabled)
    }

    /// Returns whether a controller is enabled. `name` is without the ending `-controller`.
    pub fn has(&self, name: &str) -> bool {
        debug_assert!(NAMES.iter().any(|(known, ..)| *known == name), "no controller {name}");
        self.0.contains(name)
    }

    /// Returns whether no controller is enabled.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether an entry of `CONTROLLERS` runs.
    pub(crate) fn runs(&self, entry: &str) -> bool {
        let mut names =
            NAMES.iter().filter(|(.., entries)| entries.split(' ').any(|one| one == entry)).peekable();
        names.peek().is_none() || names.any(|(name, ..)| self.0.contains(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Selection, String> {
        Selection::parse(&Vec::from_iter(text.split(',').map(str::to_owned)))
    }

    #[test]
    fn names_are_read_as_in_kubernetes() {
        assert_eq!(parse("*,-selinux-warning-controller"), Ok(Selection::default()));
        let some = parse("garbagecollector,-job-controller,job,namespace-controller").unwrap();
        assert_eq!(some.0, ["garbage-collector", "namespace"].into());
        let most = parse("-csrsigning,*,-scheduler").unwrap();
        assert!(
            most.runs("certificates")
                && !most.has("certificatesigningrequest-signing")
                && !most.has("scheduler")
        );
        for unknown in ["*,-jobs", "-", "selinux-warning"] {
            assert!(parse(unknown).unwrap_err().contains("has no controller"), "{unknown}");
        }
    }

    #[test]
    fn only_the_work_of_kube_apiserver_cannot_be_disabled() {
        let none = parse("").unwrap();
        let always: Vec<_> = crate::names().filter(|entry| none.runs(entry)).collect();
        assert_eq!(always, ["custom-resources", "flow-control", "storage-migration"]);
    }
}
