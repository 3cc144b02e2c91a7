//! The service accounts in `kube-system` under which the controllers act in a cluster of kubeadm. Admission policies and
//! webhooks exempt them by name.

/// Entry of `CONTROLLERS`, and its account. Those that kube-controller-manager lacks, and that of tokens, have none.
const ACCOUNTS: &[(&str, &str)] = &[
    ("admission-policies", "validatingadmissionpolicy-status-controller"),
    ("attach-detach", "attachdetach-controller"),
    ("autoscaler", "horizontal-pod-autoscaler"),
    ("bootstrap-signer", "bootstrap-signer"),
    ("certificates", "certificate-controller"),
    ("class-protection", "volumeattributesclass-protection-controller"),
    ("cluster-role", "clusterrole-aggregation-controller"),
    ("cronjob", "cronjob-controller"),
    ("daemonset", "daemon-set-controller"),
    ("deployment", "deployment-controller"),
    ("disruption", "disruption-controller"),
    ("stale-pod-disruption", "disruption-controller"),
    ("endpoint-slice-mirroring", "endpointslicemirroring-controller"),
    ("endpoint-slices", "endpointslice-controller"),
    ("endpoints", "endpoint-controller"),
    ("ephemeral-volumes", "ephemeral-volume-controller"),
    ("garbage-collector", "generic-garbage-collector"),
    ("job", "job-controller"),
    ("legacy-token-cleaner", "legacy-service-account-token-cleaner"),
    ("load-balancer", "service-controller"),
    ("namespace", "namespace-controller"),
    ("node-ipam", "node-controller"),
    ("node-lifecycle", "node-controller"),
    ("taint-eviction", "node-controller"),
    ("node-secret-ttl", "ttl-controller"),
    ("pod-certificate-cleaner", "podcertificaterequestcleaner"),
    ("pod-gc", "pod-garbage-collector"),
    ("replicaset", "replicaset-controller"),
    ("replicationcontroller", "replication-controller"),
    ("resource-claims", "resource-claim-controller"),
    ("resource-quota", "resourcequota-controller"),
    ("root-ca", "root-ca-cert-publisher"),
    ("service-account", "service-account-controller"),
    ("service-cidr", "service-cidrs-controller"),
    ("statefulset", "statefulset-controller"),
    ("storage-version-migrator", "storage-version-migrator-controller"),
    ("token-cleaner", "token-cleaner"),
    ("trust-bundle", "kube-apiserver-serving-clustertrustbundle-publisher"),
    ("ttl-after-finished", "ttl-after-finished-controller"),
    ("volume-binder", "persistent-volume-binder"),
    ("volume-protection", "pvc-protection-controller"),
];

pub(crate) fn account_of(entry: &str) -> Option<&'static str> {
    ACCOUNTS.iter().find(|(name, _)| *name == entry).map(|(_, account)| *account)
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_account_belongs_to_a_controller() {
        for (entry, _) in super::ACCOUNTS {
            assert!(crate::names().any(|name| name == *entry), "{entry}");
        }
    }
}
