//! The kinds of objects that the model reads.

/// A kind of object, and its place in the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind {
    /// Name for kubectl.
    pub name: &'static str,
    pub plural: &'static str,
    /// Path of its group and version.
    pub prefix: &'static str,
    pub is_namespaced: bool,
}

pub const fn namespaced(prefix: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { name, plural, prefix, is_namespaced: true }
}

pub const fn cluster_scoped(prefix: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { name, plural, prefix, is_namespaced: false }
}

const CORE: &str = "api/v1";
const APPS: &str = "apis/apps/v1";
const NETWORKING: &str = "apis/networking.k8s.io/v1";
const GATEWAYS: &str = "apis/gateway.networking.k8s.io/v1";
const CILIUM: &str = "apis/cilium.io/v2";
const ADMISSION: &str = "apis/admissionregistration.k8s.io/v1";

pub const POD: Kind = namespaced(CORE, "pod", "pods");
pub const SERVICE: Kind = namespaced(CORE, "service", "services");
pub const CLAIM: Kind = namespaced(CORE, "pvc", "persistentvolumeclaims");
pub const VOLUME: Kind = cluster_scoped(CORE, "pv", "persistentvolumes");
pub const EVENT: Kind = namespaced(CORE, "event", "events");
pub const CONFIG_MAP: Kind = namespaced(CORE, "configmap", "configmaps");
pub const SECRET: Kind = namespaced(CORE, "secret", "secrets");
pub const SERVICE_ACCOUNT: Kind = namespaced(CORE, "serviceaccount", "serviceaccounts");
pub const QUOTA: Kind = namespaced(CORE, "resourcequota", "resourcequotas");
pub const LIMIT_RANGE: Kind = namespaced(CORE, "limitrange", "limitranges");
pub const NODE: Kind = cluster_scoped(CORE, "node", "nodes");
pub const NAMESPACE: Kind = cluster_scoped(CORE, "namespace", "namespaces");
pub const DEPLOYMENT: Kind = namespaced(APPS, "deployment", "deployments");
pub const REPLICA_SET: Kind = namespaced(APPS, "replicaset", "replicasets");
pub const STATEFUL_SET: Kind = namespaced(APPS, "statefulset", "statefulsets");
pub const DAEMON_SET: Kind = namespaced(APPS, "daemonset", "daemonsets");
pub const JOB: Kind = namespaced("apis/batch/v1", "job", "jobs");
pub const CRON_JOB: Kind = namespaced("apis/batch/v1", "cronjob", "cronjobs");
pub const AUTOSCALER: Kind = namespaced("apis/autoscaling/v2", "hpa", "horizontalpodautoscalers");
pub const BUDGET: Kind = namespaced("apis/policy/v1", "pdb", "poddisruptionbudgets");
pub const ENDPOINT_SLICE: Kind = namespaced("apis/discovery.k8s.io/v1", "endpointslice", "endpointslices");
pub const NETWORK_POLICY: Kind = namespaced(NETWORKING, "networkpolicy", "networkpolicies");
pub const CILIUM_POLICIES: [Kind; 2] = [
    namespaced(CILIUM, "ciliumnetworkpolicy", "ciliumnetworkpolicies"),
    cluster_scoped(CILIUM, "ciliumclusterwidenetworkpolicy", "ciliumclusterwidenetworkpolicies"),
];
pub const INGRESS: Kind = namespaced(NETWORKING, "ingress", "ingresses");
pub const INGRESS_CLASS: Kind = cluster_scoped(NETWORKING, "ingressclass", "ingressclasses");
pub const GATEWAY_CLASS: Kind = cluster_scoped(GATEWAYS, "gatewayclass", "gatewayclasses");
pub const GATEWAY: Kind = namespaced(GATEWAYS, "gateway", "gateways");
pub const HTTP_ROUTE: Kind = namespaced(GATEWAYS, "httproute", "httproutes");
pub const GRPC_ROUTE: Kind = namespaced(GATEWAYS, "grpcroute", "grpcroutes");
pub const STORAGE_CLASS: Kind = cluster_scoped("apis/storage.k8s.io/v1", "storageclass", "storageclasses");
pub const RUNTIME_CLASS: Kind = cluster_scoped("apis/node.k8s.io/v1", "runtimeclass", "runtimeclasses");
pub const PRIORITY_CLASS: Kind =
    cluster_scoped("apis/scheduling.k8s.io/v1", "priorityclass", "priorityclasses");
pub const WEBHOOKS: [Kind; 2] = [
    cluster_scoped(ADMISSION, "mutatingwebhookconfiguration", "mutatingwebhookconfigurations"),
    cluster_scoped(ADMISSION, "validatingwebhookconfiguration", "validatingwebhookconfigurations"),
];
pub const ADMISSION_POLICIES: [Kind; 2] = [
    cluster_scoped(ADMISSION, "mutatingadmissionpolicy", "mutatingadmissionpolicies"),
    cluster_scoped(ADMISSION, "validatingadmissionpolicy", "validatingadmissionpolicies"),
];

impl Kind {
    /// Returns whether its objects have a template and a selector of pods.
    pub fn is_workload(self) -> bool {
        [DEPLOYMENT, REPLICA_SET, STATEFUL_SET, DAEMON_SET, JOB].contains(&self)
    }

    /// Returns the path of the objects in a namespace, or in all if it is empty.
    pub fn path(self, namespace: &str) -> String {
        match self.is_namespaced && !namespace.is_empty() {
            true => format!("/{}/namespaces/{}/{}", self.prefix, client::url_encode(namespace), self.plural),
            false => format!("/{}/{}", self.prefix, self.plural),
        }
    }
}
