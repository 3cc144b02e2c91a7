//! Keys of the configuration file of k3s that Trireme does not have, with their equivalents.

use base::config_file::is_same_key;

/// Keys, separated by spaces, and the advice for them. A final `*` matches any ending.
const ADVICE: &[(&str, &str)] = &[
    ("server", "write `join`"),
    ("node-name", "write `name`"),
    ("node-label node-labels", "write `nodeLabels` in agent.yaml"),
    ("node-taint", "write `registerWithTaints` in agent.yaml"),
    ("node-ip resolv-conf cluster-dns", "it is a key of agent.yaml"),
    (
        "node-external-ip",
        "only a cloud controller manager sets external addresses: see `cloudProvider` in agent.yaml",
    ),
    ("tls-san advertise-address", "it is a key of server.yaml"),
    (
        "private-registry",
        "write `registries` in agent.yaml, or copy the file to /etc/trireme/registries.yaml",
    ),
    ("system-default-registry", "set a mirror in /etc/trireme/registries.yaml"),
    ("bind-address https-listen-port advertise-port", "write `listen: IP:PORT` in server.yaml"),
    ("cluster-init", "remove it: a server without `join` creates the cluster"),
    ("datastore-*", "remove it: the servers have their own store"),
    ("agent-token agent-token-file", "create a token with `trireme admin token create --role node`"),
    ("disable-agent", "remove it: a server is a node only with `withAgent: true`"),
    (
        "disable",
        "remove it: there is no Traefik, ServiceLB or other packaged chart, and the built-in parts act only on their own classes",
    ),
    ("disable-kube-proxy", "write `serviceProxy: off` in agent.yaml"),
    (
        "disable-network-policy",
        "with `podNetwork: cni` in agent.yaml, the CNI plugin enforces NetworkPolicies",
    ),
    ("disable-cloud-controller disable-helm-controller", "remove it: Trireme has no such controller"),
    (
        "flannel-*",
        "the pod network uses VXLAN; in agent.yaml, `wireguard: required` encrypts it, and `podNetwork: cni` replaces it",
    ),
    (
        "write-kubeconfig*",
        "the administrator's kubeconfig is admin.kubeconfig in the data directory; `trireme admin kubeconfig` makes others",
    ),
    ("secrets-encryption*", "remove it: Secrets are always encrypted"),
    ("etcd-snapshot-schedule-cron etcd-disable-snapshots", "write `backupSchedule` in server.yaml"),
    ("etcd-snapshot-retention", "write `backupRetention` in server.yaml"),
    (
        "etcd-snapshot-dir etcd-s3*",
        "write `backupTarget` in server.yaml, with a directory or s3://BUCKET/PREFIX",
    ),
    ("etcd-expose-metrics", "remove it: /metrics of the API has the metrics of the store"),
    (
        "kube-apiserver-arg kube-controller-manager-arg",
        "write each flag as a key of server.yaml, such as `audit-log-path: FILE`",
    ),
    ("kube-scheduler-arg", "write `schedulerConfig: FILE` in server.yaml"),
    ("kubelet-arg kube-proxy-arg", "write each flag as a key of agent.yaml, such as `max-pods: 250`"),
    (
        "container-runtime-endpoint docker snapshotter default-runtime",
        "the agent has its own runtime: see `runtimeHandlers` in agent.yaml",
    ),
    ("selinux", "SELinux needs a node with a kubelet"),
    ("debug v log", "set TRIREME_LOG in /etc/trireme/server.env or agent.env"),
];

/// Returns the advice for a key of k3s.
pub fn advice(written: &str) -> Option<&'static str> {
    // In k3s, a final `+` appends to a list.
    let written = written.trim_end_matches('+');
    let is_match = |key: &str| {
        key.strip_suffix('*').map_or(is_same_key(key, written), |start| written.starts_with(start))
    };
    ADVICE.iter().find(|(keys, _)| keys.split(' ').any(is_match)).map(|(_, advice)| *advice)
}
