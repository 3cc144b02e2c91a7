//! Objects that rely on a part of Trireme which Kubernetes lacks, and what replaces that part.

use api::annotations::CRON_TIME_ZONE;
use api::json::{Value, members, text, texts};

type Condition = fn(&Value) -> bool;

const BY_CONTENT: [(Condition, &str); 10] = [
    (
        |object| text(object, "kind") == "Service" && text(object, "spec.type") == "LoadBalancer",
        "the type LoadBalancer needs a controller, such as MetalLB",
    ),
    (
        |object| text(object, "kind").ends_with("NetworkPolicy"),
        "choose a network plugin that enforces them, such as Calico or Cilium",
    ),
    (
        |object| {
            text(object, "kind") == "Deployment"
                && object["metadata"]["labels"][api::well_known::BUILT_IN_GATEWAY].is_string()
        },
        "these proxies run only on Trireme's nodes. Delete them, install a controller such as Envoy Gateway or Traefik, and \
         give Ingresses and Gateways its class",
    ),
    (
        |object| text(object, "kind") == "DaemonSet" && text(object, "metadata.name") == "trireme-dns",
        "its pods run only on Trireme's nodes. Delete it when CoreDNS runs",
    ),
    (
        |object| text(object, "provisioner") == "trireme.io/local-path",
        "existing volumes keep their directories. New ones need another class, such as that of local-path-provisioner",
    ),
    (
        |object| texts(object, "metadata.finalizers").any(|name| name == "trireme.io/volume-move"),
        "their data is being moved, and nothing completes that. Export again after the move",
    ),
    (
        |object| texts(object, "metadata.finalizers").any(|name| name == "trireme.io/local-path"),
        "to delete such a volume, remove its finalizer trireme.io/local-path, and delete its directory on the node",
    ),
    (
        |object| {
            let is_map =
                text(object, "kind") == "ConfigMap" && text(object, "metadata.namespace") == "kube-system";
            is_map && matches!(text(object, "metadata.name"), "coredns" | "coredns-custom")
        },
        "CoreDNS reads only the key Corefile of kube-system/coredns, which needs the plugins kubernetes, health and ready. \
         Complete it, or delete it before the export",
    ),
    (
        |object| object["metadata"]["annotations"][CRON_TIME_ZONE].is_string(),
        "CronJobs without timeZone follow UTC under kubeadm. Set that field",
    ),
    (
        |object| text(object, "apiVersion").starts_with("trireme.io/"),
        "they have no effect. The program restic reads the backups of volumes",
    ),
];

/// Annotations of an object or its pod template.
const BY_ANNOTATION: [(&str, &str); 9] = [
    ("trireme.io/configuration-digests", RELOADER),
    (api::annotations::ROLL_ON_CHANGE, RELOADER),
    (api::annotations::DELETE_PROTECTION, "delete protection ends. Write a ValidatingAdmissionPolicy for it"),
    (api::annotations::FENCING, FENCING),
    (api::annotations::FENCE_BY_DEFAULT, FENCING),
    (
        api::annotations::REPLACE_BEFORE_EVICTION,
        "drains evict a pod before it is replaced. Run two replicas with a PodDisruptionBudget",
    ),
    (
        api::annotations::MOVE_ON_DRAIN,
        "volumes do not move with a drain. Use replicated storage, such as Longhorn",
    ),
    (api::annotations::BACKUP, "backups of volumes end. Install a tool such as Velero"),
    (api::annotations::ACME, "certificates are not renewed. Install cert-manager"),
];
const RELOADER: &str =
    "changes of ConfigMaps and Secrets cause no roll. Install Reloader, and use its annotations";
const FENCING: &str =
    "fencing ends. After a node has failed, give it the taint node.kubernetes.io/out-of-service";
const PRERELEASE: &str = "kube-apiserver serves this version only with --runtime-config and its feature gate";

/// Returns each advice for an object once.
pub(super) fn advice(object: &Value, is_builtin: bool) -> impl Iterator<Item = &'static str> {
    // A controller copies the annotations of its owner.
    let is_copy = object["metadata"]["ownerReferences"].is_array()
        && matches!(text(object, "kind"), "Pod" | "ReplicaSet" | "ControllerRevision");
    let has_annotation = |name: &str| {
        let mut annotations = ["metadata.annotations", "spec.template.metadata.annotations"]
            .into_iter()
            .flat_map(|path| members(object, path));
        !is_copy
            && annotations
                .any(|(key, value)| key == name && !value.as_str().is_some_and(api::annotations::is_off))
    };
    let version = text(object, "apiVersion");
    let is_prerelease = is_builtin && (version.contains("alpha") || version.contains("beta"));
    let mut found = Vec::from_iter(is_prerelease.then_some(PRERELEASE));
    found.extend(BY_CONTENT.iter().filter(|(applies, _)| applies(object)).map(|(_, advice)| *advice));
    found.extend(BY_ANNOTATION.iter().filter(|(name, _)| has_annotation(name)).map(|(_, advice)| *advice));
    found.dedup();
    found.into_iter()
}
