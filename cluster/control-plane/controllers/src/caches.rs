//! Caches shared by all controllers; kept up to date while another server leads, too, except that of pods.

pub use crate::common::indexes::{BY_CONTROLLER, ORPHANS};
use crate::{
    common::{
        definitions,
        indexes::{BY_LABEL, BY_SELECTOR, label_values, orphan_values, selector_values},
        objects::controller_uid,
        pods,
    },
    sabotage::{self, Sabotage},
};
use api::accessors::Conditions;
use api::well_known::{NODE_LEASE_NAMESPACE, ROOT_CA_CONFIG_MAP};
use client::newer_kinds::{
    ClusterTrustBundle, DeviceTaintRule, PodCertificateRequest, StorageVersionMigration,
};
use client::{Api, Cache, CacheBuilder, Cacheable};
use k8s_openapi::api::{
    admissionregistration::v1::ValidatingAdmissionPolicy,
    apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::{CronJob, Job},
    certificates::v1::CertificateSigningRequest,
    coordination::v1::Lease,
    core::v1::{
        ConfigMap, Endpoints, Namespace, Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
        ReplicationController, ResourceQuota, Secret, Service, ServiceAccount,
    },
    discovery::v1::EndpointSlice,
    flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration},
    networking::v1::{IPAddress, ServiceCIDR},
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    resource::v1::{DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice},
    storage::v1::{CSIDriver, CSINode, StorageClass, VolumeAttachment, VolumeAttributesClass},
};
use kube::api::DynamicObject;
use rules::{
    resource_claims,
    volumes::{claim_ref, claims_of, class_of_claim, is_bound},
};
use std::time::Duration;

/// Index of pods with the finalizer of a Job by `NAMESPACE/JOB`.
pub(crate) const BY_JOB: &str = "job";
/// Index of pods, local volumes and volume attachments by node.
pub(crate) const BY_NODE: &str = "node";
/// Index of the pods that could ask for fencing, by namespace.
pub(crate) const MAY_BE_FENCED: &str = "may-be-fenced";
/// Index of fenced pods by node.
pub(crate) const DECLARED_BY_NODE: &str = "declared";
/// Index of extra replicas by [`pods::original_key`].
pub(crate) const EXTRA_REPLICAS: &str = "extra-replicas";
/// Index of pods that have ended or are about to: [`TERMINATED`], or [`STOPPING`].
pub(crate) const BY_ENDING: &str = "ending";
/// Value in [`BY_ENDING`] of pods that have succeeded or failed, and are not being deleted.
pub(crate) const TERMINATED: &str = "terminated";
/// Value in [`BY_ENDING`] of pods that are being deleted, or have the condition `DisruptionTarget`.
const STOPPING: &str = "stopping";
/// Index of EndpointSlices by `NAMESPACE/SERVICE`.
pub const BY_SERVICE: &str = "service";
/// Index of pods and volumes by `NAMESPACE/CLAIM`, and of attachments by volume name.
pub(crate) const BY_CLAIM: &str = "claim";
/// Index of CSI volumes by [`disk_of_volume`].
pub(crate) const BY_DISK: &str = "disk";
/// Index of pods by `NAMESPACE/NAME` of their ResourceClaims and ResourceClaimTemplates.
pub(crate) const BY_RESOURCE_CLAIM: &str = "resource-claim";
/// Index of ResourceSlices and allocated ResourceClaims by the name of the pool.
pub(crate) const BY_POOL: &str = "pool";
/// Index of unbound and lost claims by storage class, `-` for none.
pub(crate) const UNBOUND: &str = "unbound";
/// Index of the Deployments that run Stakater's Reloader, and its only value.
pub const RELOADERS: &str = "reloader";
/// Key of claims without a class in [`UNBOUND`]: no class can have this name.
pub(crate) const NO_CLASS: &str = "-";
/// Signer of the certificates of the API servers.
pub(crate) const SERVING_SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

/// Name of the ConfigMap in `kube-public` with which clients verify the cluster.
pub(crate) const CLUSTER_INFO: &str = "cluster-info";

/// Longest time that a new leader waits for the writes of its predecessor, which usually take milliseconds. One broken watch, such
/// as that of Secrets while a KMS is down, must not stop all controllers.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(10);

/// Maximum number of decoded pods: enough for a DaemonSet in the largest cluster. The others are kept as JSON.
const DECODED_PODS: usize = 6000;
/// The same for each kind with a pod template. A new leader reads all of them, and should decode each only once.
const DECODED_WORKLOADS: usize = 20_000;

pub struct Caches {
    pub pods: Cache<Pod>,
    pub nodes: Cache<Node>,
    pub namespaces: Cache<Namespace>,
    pub services: Cache<Service>,
    pub endpoints: Cache<Endpoints>,
    pub slices: Cache<EndpointSlice>,
    pub deployments: Cache<Deployment>,
    pub replica_sets: Cache<ReplicaSet>,
    pub replication_controllers: Cache<ReplicationController>,
    pub daemon_sets: Cache<DaemonSet>,
    pub stateful_sets: Cache<StatefulSet>,
    pub revisions: Cache<ControllerRevision>,
    pub claims: Cache<PersistentVolumeClaim>,
    pub volumes: Cache<PersistentVolume>,
    pub classes: Cache<StorageClass>,
    pub drivers: Cache<CSIDriver>,
    pub attachments: Cache<VolumeAttachment>,
    pub jobs: Cache<Job>,
    pub cron_jobs: Cache<CronJob>,
    pub budgets: Cache<PodDisruptionBudget>,
    pub autoscalers: Cache<HorizontalPodAutoscaler>,
    pub quotas: Cache<ResourceQuota>,
    pub service_accounts: Cache<ServiceAccount>,
    pub root_ca: Cache<ConfigMap>,
    pub node_leases: Cache<Lease>,
    pub cluster_roles: Cache<ClusterRole>,
    pub certificate_requests: Cache<CertificateSigningRequest>,
    /// Secrets with tokens of service accounts.
    pub account_secrets: Cache<Secret>,
    /// Secrets of bootstrap tokens.
    pub bootstrap_tokens: Cache<Secret>,
    /// The ConfigMap `kube-public/cluster-info`.
    pub cluster_info: Cache<ConfigMap>,
    /// ConfigMaps in `kube-system`.
    pub system_config_maps: Cache<ConfigMap>,
    /// CustomResourceDefinitions, without schemas.
    pub definitions: Cache<DynamicObject>,
    pub admission_policies: Cache<ValidatingAdmissionPolicy>,
    pub flow_schemas: Cache<FlowSchema>,
    pub priority_levels: Cache<PriorityLevelConfiguration>,
    pub attributes_classes: Cache<VolumeAttributesClass>,
    pub service_cidrs: Cache<ServiceCIDR>,
    pub ip_addresses: Cache<IPAddress>,
    pub resource_claims: Cache<ResourceClaim>,
    pub resource_slices: Cache<ResourceSlice>,
    pub claim_templates: Cache<ResourceClaimTemplate>,
    pub device_classes: Cache<DeviceClass>,
    pub device_taint_rules: Cache<DeviceTaintRule>,
    /// PodCertificateRequests, with only their metadata.
    pub pod_certificate_requests: Cache<PodCertificateRequest>,
    /// ClusterTrustBundles for the certificates of the API servers.
    pub serving_bundles: Cache<ClusterTrustBundle>,
    pub migrations: Cache<StorageVersionMigration>,
}

/// Caches that other components of this process can share: those of the most numerous objects.
#[derive(Clone)]
pub struct SharedCaches {
    pub pods: Cache<Pod>,
    pub nodes: Cache<Node>,
    pub namespaces: Cache<Namespace>,
    pub claims: Cache<PersistentVolumeClaim>,
    pub volumes: Cache<PersistentVolume>,
    pub classes: Cache<StorageClass>,
    pub attachments: Cache<VolumeAttachment>,
    pub drivers: Cache<CSIDriver>,
    pub csi_nodes: Cache<CSINode>,
    pub services: Cache<Service>,
    pub replica_sets: Cache<ReplicaSet>,
    pub replication_controllers: Cache<ReplicationController>,
    pub stateful_sets: Cache<StatefulSet>,
    pub budgets: Cache<PodDisruptionBudget>,
    pub resource_claims: Cache<ResourceClaim>,
    pub resource_slices: Cache<ResourceSlice>,
}

impl SharedCaches {
    /// Starts the caches; `client` must be allowed to read all of these resources.
    pub fn start(client: &kube::Client) -> Self {
        let on_node = |pod: &Pod| pods::node_name(pod).map(str::to_owned).into_iter().collect();
        Self {
            // Pods are the most numerous objects and change most often: in a small cluster, only a leader pays for them.
            pods: Cache::builder(Api::all(client.clone()))
                .lazy()
                .consistent()
                .pack(DECODED_PODS)
                .index(BY_ENDING, ending_of_pod)
                .index(BY_CONTROLLER, controller_uid)
                .index(ORPHANS, orphan_values)
                .index(BY_LABEL, label_values)
                .index(BY_JOB, job_of_tracked_pod)
                .index(BY_NODE, on_node)
                .index(MAY_BE_FENCED, |pod: &Pod| {
                    Vec::from_iter(
                        pod.metadata
                            .namespace
                            .as_ref()
                            .filter(|_| crate::common::pods::may_be_fenced(pod))
                            .cloned(),
                    )
                })
                .index(DECLARED_BY_NODE, |pod: &Pod| {
                    Vec::from_iter(crate::common::pods::fenced_by(pod).map(str::to_owned))
                })
                .index(EXTRA_REPLICAS, |pod: &Pod| {
                    let space = pod.metadata.namespace.as_deref().unwrap_or_default();
                    Vec::from_iter(pods::extra_replica_for(pod).map(|name| pods::original_key(space, name)))
                })
                .index(BY_CLAIM, claims_of_pod)
                .index(BY_RESOURCE_CLAIM, resource_claims_of_pod)
                .start(),
            nodes: Cache::start(Api::all(client.clone())),
            namespaces: Cache::start(Api::all(client.clone())),
            claims: Cache::builder(Api::all(client.clone())).index(UNBOUND, unbound).start(),
            volumes: Cache::builder(Api::all(client.clone()))
                .index(BY_CLAIM, claim_of_volume)
                .index(BY_DISK, |volume: &PersistentVolume| Vec::from_iter(disk_of_volume(volume)))
                .index(BY_NODE, rules::volume_space::promising_nodes)
                .start(),
            classes: Cache::start(Api::all(client.clone())),
            attachments: Cache::builder(Api::all(client.clone()))
                .index(BY_CLAIM, volume_of_attachment)
                .index(BY_NODE, |attachment: &VolumeAttachment| vec![attachment.spec.node_name.clone()])
                .start(),
            drivers: Cache::start(Api::all(client.clone())),
            services: by_selector(client, selector_of_service).start(),
            // The same holds for ReplicaSets and Deployments, which are as large as pods.
            replica_sets: by_selector(client, selector_of_replica_set)
                .lazy()
                .consistent()
                .pack(DECODED_WORKLOADS)
                .index(BY_CONTROLLER, controller_uid)
                .index(ORPHANS, orphan_values)
                .index(BY_LABEL, label_values)
                .start(),
            replication_controllers: by_selector(client, selector_of_replication_controller).start(),
            stateful_sets: all(client),
            csi_nodes: Cache::start(Api::all(client.clone())),
            budgets: by_selector(client, selector_of_budget).start(),
            resource_claims: Cache::builder(Api::all(client.clone()))
                .index(BY_CONTROLLER, controller_uid)
                .index(BY_POOL, pools_of_claim)
                .start(),
            resource_slices: Cache::builder(Api::all(client.clone()))
                .index(BY_POOL, |slice: &ResourceSlice| vec![slice.spec.pool.name.clone()])
                .start(),
        }
    }
}

impl Caches {
    pub fn start(client: &kube::Client, shared: SharedCaches) -> Self {
        Self {
            pods: shared.pods,
            nodes: shared.nodes,
            namespaces: shared.namespaces,
            claims: shared.claims,
            volumes: shared.volumes,
            classes: shared.classes,
            attachments: shared.attachments,
            drivers: shared.drivers,
            services: shared.services,
            endpoints: all(client),
            slices: Cache::builder(Api::all(client.clone())).index(BY_SERVICE, service_of).start(),
            deployments: deployments(client),
            replica_sets: shared.replica_sets,
            replication_controllers: shared.replication_controllers,
            daemon_sets: all(client),
            stateful_sets: shared.stateful_sets,
            revisions: Cache::builder(Api::all(client.clone()))
                .index(BY_CONTROLLER, controller_uid)
                .index(ORPHANS, orphan_values)
                .start(),
            jobs: by_selector(client, selector_of_job)
                .pack(DECODED_WORKLOADS)
                .index(BY_CONTROLLER, controller_uid)
                .start(),
            cron_jobs: all(client),
            budgets: shared.budgets,
            resource_claims: shared.resource_claims,
            resource_slices: shared.resource_slices,
            claim_templates: all(client),
            device_classes: all(client),
            device_taint_rules: all(client),
            pod_certificate_requests: Cache::builder(Api::all(client.clone()))
                .trim(|request: &mut PodCertificateRequest| {
                    (request.spec, request.status) = Default::default()
                })
                .start(),
            serving_bundles: Cache::builder(Api::all(client.clone()))
                .fields(&format!("spec.signerName={SERVING_SIGNER}"))
                .start(),
            migrations: all(client),
            autoscalers: all(client),
            quotas: all(client),
            service_accounts: all(client),
            root_ca: Cache::builder(Api::all(client.clone())).named(ROOT_CA_CONFIG_MAP).start(),
            node_leases: Cache::start(Api::namespaced(client.clone(), NODE_LEASE_NAMESPACE)),
            cluster_roles: all(client),
            certificate_requests: all(client),
            account_secrets: Cache::builder(Api::all(client.clone()))
                .fields("type=kubernetes.io/service-account-token")
                .start(),
            bootstrap_tokens: Cache::builder(Api::namespaced(client.clone(), "kube-system"))
                .fields(&format!("type={}", api::well_known::BOOTSTRAP_TOKEN_TYPE))
                .start(),
            cluster_info: Cache::builder(Api::namespaced(client.clone(), "kube-public"))
                .named(CLUSTER_INFO)
                .start(),
            system_config_maps: Cache::start(Api::namespaced(client.clone(), "kube-system")),
            definitions: Cache::builder(Api::all_with(client.clone(), &definitions::definitions()))
                .trim(definitions::trim)
                .start(),
            admission_policies: all(client),
            flow_schemas: all(client),
            priority_levels: all(client),
            attributes_classes: all(client),
            service_cidrs: all(client),
            ip_addresses: all(client),
        }
    }

    /// Returns when every cache has a complete list and, within [`CATCH_UP_LIMIT`], all writes up to `revision`.
    pub async fn caught_up(&self, revision: u64) {
        self.catch_up(0).await;
        if sabotage::is(Sabotage::CachesNotConfirmed) {
            return;
        }
        if tokio::time::timeout(CATCH_UP_LIMIT, self.catch_up(revision)).await.is_err() {
            tracing::warn!(
                revision,
                "controllers start although some caches may lack writes of the last leader"
            );
        }
    }

    async fn catch_up(&self, revision: u64) {
        tokio::join!(
            self.pods.catch_up(revision),
            self.nodes.catch_up(revision),
            self.namespaces.catch_up(revision),
            self.services.catch_up(revision),
            self.endpoints.catch_up(revision),
            self.slices.catch_up(revision),
            self.deployments.catch_up(revision),
            self.replica_sets.catch_up(revision),
            self.replication_controllers.catch_up(revision),
            self.daemon_sets.catch_up(revision),
            self.stateful_sets.catch_up(revision),
            self.revisions.catch_up(revision),
            self.claims.catch_up(revision),
            self.volumes.catch_up(revision),
            self.classes.catch_up(revision),
            self.drivers.catch_up(revision),
            self.attachments.catch_up(revision),
            self.jobs.catch_up(revision),
            self.cron_jobs.catch_up(revision),
            self.budgets.catch_up(revision),
            self.autoscalers.catch_up(revision),
            self.quotas.catch_up(revision),
            self.service_accounts.catch_up(revision),
            self.root_ca.catch_up(revision),
            self.node_leases.catch_up(revision),
            self.cluster_roles.catch_up(revision),
            self.certificate_requests.catch_up(revision),
            self.account_secrets.catch_up(revision),
            self.bootstrap_tokens.catch_up(revision),
            self.cluster_info.catch_up(revision),
            self.system_config_maps.catch_up(revision),
            self.definitions.catch_up(revision),
            self.admission_policies.catch_up(revision),
            self.flow_schemas.catch_up(revision),
            self.priority_levels.catch_up(revision),
            self.attributes_classes.catch_up(revision),
            self.service_cidrs.catch_up(revision),
            self.ip_addresses.catch_up(revision),
            self.resource_claims.catch_up(revision),
            self.resource_slices.catch_up(revision),
            self.claim_templates.catch_up(revision),
            self.device_classes.catch_up(revision),
            self.device_taint_rules.catch_up(revision),
            self.pod_certificate_requests.catch_up(revision),
            self.serving_bundles.catch_up(revision),
            self.migrations.catch_up(revision),
        );
    }
}

fn deployments(client: &kube::Client) -> Cache<Deployment> {
    by_selector(client, selector_of_deployment)
        .lazy()
        .consistent()
        .pack(DECODED_WORKLOADS)
        .index(RELOADERS, reloader_values)
        .start()
}

fn all<K>(client: &kube::Client) -> Cache<K>
where
    K: Cacheable + kube::Resource<DynamicType = ()>,
{
    Cache::start(Api::all(client.clone()))
}

fn by_selector<K>(client: &kube::Client, values: fn(&K) -> Vec<String>) -> CacheBuilder<K>
where
    K: Cacheable + kube::Resource<DynamicType = ()>,
{
    Cache::builder(Api::all(client.clone())).index(BY_SELECTOR, values)
}

/// Returns `NAMESPACE/SERVICE` of an EndpointSlice.
fn service_of(slice: &EndpointSlice) -> Vec<String> {
    let service = crate::common::objects::labels(&slice.metadata).get("kubernetes.io/service-name");
    service
        .map(|name| service_key(crate::common::objects::namespace(&slice.metadata), name))
        .into_iter()
        .collect()
}

fn selector_of_service(service: &Service) -> Vec<String> {
    let labels = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    // A Service without a selector selects no pods.
    labels.map(|labels| selector_values(&service.metadata, Some(labels))).unwrap_or_default()
}

fn selector_of_budget(budget: &PodDisruptionBudget) -> Vec<String> {
    let labels = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
    selector_values(&budget.metadata, labels)
}

fn selector_of_deployment(deployment: &Deployment) -> Vec<String> {
    let labels = deployment.spec.as_ref().and_then(|spec| spec.selector.match_labels.as_ref());
    selector_values(&deployment.metadata, labels)
}

/// Returns the values of a Deployment in [`RELOADERS`]. The variable identifies an image that a mirror has renamed.
pub fn reloader_values(deployment: &Deployment) -> Vec<String> {
    let spec = deployment.spec.as_ref().filter(|spec| spec.replicas != Some(0));
    let mut containers = spec.iter().flat_map(|spec| &spec.template.spec).flat_map(|pod| &pod.containers);
    let is_reloader = containers.any(|container| {
        container.image.as_ref().is_some_and(|image| image.contains("stakater/reloader"))
            || container.env.iter().flatten().any(|variable| variable.name == "RELOADER_DEPLOYMENT_NAME")
    });
    Vec::from_iter(is_reloader.then(|| RELOADERS.to_owned()))
}

fn selector_of_job(job: &Job) -> Vec<String> {
    let labels = job.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
    selector_values(&job.metadata, labels)
}

fn selector_of_replica_set(set: &ReplicaSet) -> Vec<String> {
    selector_values(&set.metadata, set.spec.as_ref().and_then(|spec| spec.selector.match_labels.as_ref()))
}

fn selector_of_replication_controller(controller: &ReplicationController) -> Vec<String> {
    selector_values(&controller.metadata, controller.spec.as_ref().and_then(|spec| spec.selector.as_ref()))
}

fn job_of_tracked_pod(pod: &Pod) -> Vec<String> {
    let job = pods::job_of(pod).filter(|_| pods::is_tracked(pod));
    job.map(|(name, _)| format!("{}/{name}", crate::common::objects::namespace(&pod.metadata)))
        .into_iter()
        .collect()
}

fn ending_of_pod(pod: &Pod) -> Vec<String> {
    match (pods::is_deleting(pod), pods::is_terminal(pod)) {
        (false, true) => vec![TERMINATED.to_owned()],
        (false, false) if pod.condition("DisruptionTarget").is_none() => Vec::new(),
        _ => vec![STOPPING.to_owned()],
    }
}

fn claims_of_pod(pod: &Pod) -> Vec<String> {
    let namespace = crate::common::objects::namespace(&pod.metadata);
    claims_of(pod).map(|claim| claim_key(namespace, &claim)).collect()
}

fn resource_claims_of_pod(pod: &Pod) -> Vec<String> {
    let templates = resource_claims::entries(pod)
        .iter()
        .filter_map(|entry| entry.resource_claim_template_name.as_deref());
    let namespace = crate::common::objects::namespace(&pod.metadata);
    resource_claims::claim_names(pod).chain(templates).map(|name| claim_key(namespace, name)).collect()
}

fn pools_of_claim(claim: &ResourceClaim) -> Vec<String> {
    resource_claims::allocated_devices(claim).iter().map(|device| device.pool.clone()).collect()
}

fn claim_of_volume(volume: &PersistentVolume) -> Vec<String> {
    let key = |r: &ObjectReference| Some(claim_key(r.namespace.as_deref()?, r.name.as_deref()?));
    claim_ref(volume).and_then(key).into_iter().collect()
}

/// Returns the name by which nodes list a CSI volume. Volumes with the same driver and handle share it.
pub(crate) fn disk_of_volume(volume: &PersistentVolume) -> Option<String> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    Some(rules::volumes::driver_volume(&source.driver, &source.volume_handle))
}

fn volume_of_attachment(attachment: &VolumeAttachment) -> Vec<String> {
    attachment.spec.source.persistent_volume_name.clone().into_iter().collect()
}

fn unbound(claim: &PersistentVolumeClaim) -> Vec<String> {
    let class = Some(class_of_claim(claim)).filter(|class| !class.is_empty()).unwrap_or(NO_CLASS);
    let is_lost = claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Lost"));
    if is_bound(claim) && !is_lost { Vec::new() } else { vec![class.to_owned()] }
}

/// Returns the key of a claim in [`BY_CLAIM`].
pub(crate) fn claim_key(namespace: &str, claim: &str) -> String {
    format!("{namespace}/{claim}")
}

/// Returns the key of a Service in [`BY_SERVICE`].
pub(crate) fn service_key(namespace: &str, service: &str) -> String {
    format!("{namespace}/{service}")
}
