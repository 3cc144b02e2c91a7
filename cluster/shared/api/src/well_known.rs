//! Names that several components must spell alike.

// Namespaces and objects.

pub const SYSTEM_NAMESPACE: &str = "kube-system";
pub const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";
/// ConfigMap with the cluster's CA certificates in every namespace.
pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";
pub const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
/// API group of Trireme's kinds, and domain of its annotations and labels.
pub const OWN_GROUP: &str = "trireme.io";

/// Field manager with which `trireme undo` writes earlier content to an object.
pub const UNDO_MANAGER: &str = "trireme-undo";
/// Beginning of the field managers with which it creates deleted objects again.
pub const RESTORE_MANAGER: &str = "trireme-restore";
pub const BOOTSTRAP_TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";
pub const LEGACY_TOKEN_ISSUER: &str = "kubernetes/serviceaccount";
pub const SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";

// Labels and taints.

pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
pub const SLICE_MANAGER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
pub const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
pub const TEMPLATE_HASH_LABEL: &str = "pod-template-hash";
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
pub const TOKEN_INVALID_SINCE_LABEL: &str = "kubernetes.io/legacy-token-invalid-since";
pub const TOKEN_LAST_USED_LABEL: &str = "kubernetes.io/legacy-token-last-used";
pub const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
pub const OUT_OF_SERVICE_TAINT: &str = "node.kubernetes.io/out-of-service";

// Annotations and attributes of users.

/// On the pod that stands for a static pod in the API.
pub const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
pub const CONFIG_SOURCE_ANNOTATION: &str = "kubernetes.io/config.source";
pub const INGRESS_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
pub const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
pub const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
pub const TEMPLATE_GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
pub const CREDENTIAL_ID_EXTRA: &str = "authentication.kubernetes.io/credential-id";
pub const NODE_NAME_EXTRA: &str = "authentication.kubernetes.io/node-name";

// Trireme's own.

/// Header of a leader's write, with `NAMESPACE/LEASE/EPOCH`.
pub const EPOCH_HEADER: &str = "trireme-fence";
/// Request header of a watch: the server sends a bookmark as soon as the watch has caught up, and not only after seconds.
pub const EARLY_BOOKMARK_HEADER: &str = "trireme-early-bookmark";
pub const MEMBERS_PATH: &str = "/trireme/v1/members";
pub const PROXY_WAIT_PATH: &str = "/trireme/v1/proxies/wait";
pub const VOLUME_PLAN_PATH: &str = "/trireme/v1/volumes/plan";
/// Name of the controller of Ingresses and Gateways, and label of its proxies.
pub const BUILT_IN_GATEWAY: &str = "trireme.io/gateway";
/// Condition of a Service whose load balancer address is from the pool of the servers.
pub const ADDRESS_ASSIGNED_CONDITION: &str = "trireme.io/AddressAssigned";
/// Type of the condition with which a node declares that it fences the pod.
pub const FENCED_CONDITION: &str = "trireme.io/Fenced";
/// Annotation of a volume: its last move or restore, as JSON.
pub const TRANSFER_ANNOTATION: &str = "trireme.io/transfer";
/// A new value asks for a backup.
pub const BACKUP_REQUEST_ANNOTATION: &str = "trireme.io/backup-request";
/// Annotation in `kube-system` with the ID of the key that signs tokens. Nodes renew the tokens of their pods when it changes.
pub const SIGNING_KEY_ANNOTATION: &str = "trireme.io/token-signing-key";
