//! The built-in admission plugins, in Kubernetes' order. Each is a function in a file of its own.

use std::collections::BTreeMap;

use api::Status;
use api::json::Value;
use futures::future::BoxFuture;
use kinds::admission::pod_security;
use kinds::admission::quota::LimitedResource;

use super::attributes::Attributes;
use super::checks::{
    admin_access, claim_status, cluster_settings, escalation, left_objects, own_annotations,
    service_addresses, service_families,
};
use super::configured::policy;
use super::enabled::Plugin as Name;
use super::extension::AdmissionExtension;
use super::plugins::event_limits::EventCounts;
use super::plugins::images::ImageReviews;
use super::plugins::optional::ClusterTolerations;
use super::plugins::tolerations::DefaultTolerations;
use super::plugins::{
    certificates, classes, event_limits, images, limit_range, namespace, node_restriction, nodes, optional,
    priority, runtime_class, service_account,
};
use super::unreadable;
use super::warnings::{cluster_policies, dns_config, webhook_rules};
use crate::write::{Operation, TxnAdditions};

/// Configuration and counters of single plugins.
pub(super) struct PluginState {
    pub event_counts: EventCounts,
    pub image_reviews: Option<ImageReviews>,
    pub pod_security: pod_security::Configuration,
    pub default_tolerations: DefaultTolerations,
    pub limited_resources: Vec<LimitedResource>,
    pub node_selectors: BTreeMap<String, String>,
    pub cluster_tolerations: ClusterTolerations,
    pub omits_default_account: bool,
    pub extensions: Vec<&'static dyn AdmissionExtension>,
}

type Mutate = fn(&PluginState, &Attributes<'_>, &mut Value) -> Result<(), Status>;
type Validate = fn(&PluginState, &Attributes<'_>, &Value, &mut TxnAdditions) -> Result<(), Status>;
/// A check that may read the newest state or call the authorizers.
type Check = for<'a> fn(&'a PluginState, &'a Attributes<'a>, &'a Value) -> BoxFuture<'a, Result<(), Status>>;

/// Handler of a plugin.
enum Step {
    /// Before the object is prepared. Runs again after a webhook or policy has changed the object.
    Mutate(Mutate),
    /// Validates the object as the client sent it, like [`Step::Mutate`].
    CheckSent(Check),
    /// Validates the prepared object. May add conditions that must still hold in the store's transaction.
    Validate(Validate),
    Check(Check),
}

struct Plugin {
    /// `None`: always enabled.
    name: Option<Name>,
    handles: fn(&Attributes<'_>) -> bool,
    step: Step,
}

const fn plugin(name: Name, handles: fn(&Attributes<'_>) -> bool, step: Step) -> Plugin {
    Plugin { name: Some(name), handles, step }
}

const fn always(handles: fn(&Attributes<'_>) -> bool, step: Step) -> Plugin {
    Plugin { name: None, handles, step }
}

fn everything(_: &Attributes<'_>) -> bool {
    true
}

fn creates(attributes: &Attributes<'_>) -> bool {
    attributes.operation == Operation::Create
}

fn pods(attributes: &Attributes<'_>) -> bool {
    attributes.target() == ("", "pods", "")
}

fn new_pods(attributes: &Attributes<'_>) -> bool {
    pods(attributes) && creates(attributes)
}

/// Creates of a pod and changes of its ephemeral containers.
fn containers(attributes: &Attributes<'_>) -> bool {
    matches!(attributes.target(), ("", "pods", "" | "ephemeralcontainers"))
}

fn new_claims(attributes: &Attributes<'_>) -> bool {
    attributes.target() == ("", "persistentvolumeclaims", "") && creates(attributes)
}

fn services(attributes: &Attributes<'_>) -> bool {
    matches!(attributes.target(), ("", "services", _))
}

// `ResourceQuota` is not in the table: it charges an object after all others, the webhooks included, have admitted it.
const PLUGINS: &[Plugin] = &[
    // NamespaceLifecycle. For pods it runs before the other plugins, too, so that its error comes first.
    always(new_pods, Step::Mutate(|_, a, pod| namespace::require_active(a.write, a.view, pod).map(drop))),
    always(creates, Step::Validate(|_, a, object, additions| namespace::check_create(a, object, additions))),
    always(
        |a| a.target() == ("", "namespaces", "") && creates(a),
        Step::Validate(|state, a, object, additions| match state.omits_default_account {
            true => Ok(()),
            false => namespace::with_default_account(a, object, additions),
        }),
    ),
    always(unreadable::needs_definitions, Step::Validate(|_, a, _, _| unreadable::check_definitions(a))),
    always(
        |a| a.target() == ("apiextensions.k8s.io", "customresourcedefinitions", "") && creates(a),
        Step::Validate(|_, a, definition, additions| {
            left_objects::check(a, definition, additions);
            Ok(())
        }),
    ),
    plugin(Name::LimitRanger, new_pods, Step::Mutate(|_, a, pod| limit_range::mutate(a.write, a.view, pod))),
    plugin(
        Name::LimitRanger,
        everything,
        Step::Validate(|_, a, object, _| limit_range::check(a.write, a.view, object, a.old)),
    ),
    plugin(
        Name::ServiceAccount,
        new_pods,
        Step::Mutate(|_, a, pod| service_account::mutate(a.write, a.view, pod)),
    ),
    plugin(Name::ServiceAccount, containers, Step::Validate(|_, a, pod, _| service_account::check(a, pod))),
    plugin(
        Name::NodeRestriction,
        |a| a.write.user.node().is_some(),
        Step::CheckSent(|_, a, object| Box::pin(node_restriction::admit(a, object))),
    ),
    plugin(
        Name::TaintNodesByCondition,
        |a| a.target() == ("", "nodes", "") && creates(a),
        Step::Mutate(|_, _, node| {
            nodes::taint(node);
            Ok(())
        }),
    ),
    plugin(
        Name::AlwaysPullImages,
        pods,
        Step::Mutate(|_, a, pod| {
            optional::always_pull_images(a, pod);
            Ok(())
        }),
    ),
    plugin(Name::AlwaysPullImages, pods, Step::Validate(|_, a, pod, _| optional::check_pull_policy(a, pod))),
    plugin(
        Name::ImagePolicyWebhook,
        containers,
        Step::Check(|state, a, pod| match &state.image_reviews {
            Some(reviews) => Box::pin(images::check(reviews, a, pod)),
            None => Box::pin(std::future::ready(Ok(()))),
        }),
    ),
    plugin(
        Name::PodSecurity,
        everything,
        Step::Validate(|state, a, object, _| {
            super::plugins::pod_security::check(&state.pod_security, a, object)
        }),
    ),
    plugin(
        Name::PodNodeSelector,
        new_pods,
        Step::Mutate(|state, a, pod| optional::select_nodes(&state.node_selectors, a, pod)),
    ),
    plugin(
        Name::PodNodeSelector,
        new_pods,
        Step::Validate(|state, a, pod, _| optional::check_node_selector(&state.node_selectors, a, pod)),
    ),
    // Priority.
    always(pods, Step::Mutate(|_, a, pod| priority::mutate(a, pod))),
    always(
        |a| a.target() == ("scheduling.k8s.io", "priorityclasses", ""),
        Step::Validate(|_, a, class, _| priority::check_class(a, class)),
    ),
    // Also for updates: restores the tolerations that they omit, because tolerations cannot be removed.
    plugin(
        Name::DefaultTolerationSeconds,
        pods,
        Step::Mutate(|state, _, pod| {
            super::plugins::tolerations::mutate(pod, state.default_tolerations);
            Ok(())
        }),
    ),
    plugin(
        Name::PodTolerationRestriction,
        pods,
        Step::Mutate(|state, a, pod| optional::merge_tolerations(&state.cluster_tolerations, a, pod)),
    ),
    plugin(
        Name::PodTolerationRestriction,
        pods,
        Step::Validate(|state, a, pod, _| optional::check_tolerations(&state.cluster_tolerations, a, pod)),
    ),
    plugin(
        Name::EventRateLimit,
        |a| a.target() == ("", "events", ""),
        Step::Validate(|state, a, event, _| event_limits::check(&state.event_counts, a, event)),
    ),
    plugin(
        Name::DefaultStorageClass,
        new_claims,
        Step::Mutate(|_, a, claim| classes::default_storage(a.view, claim)),
    ),
    plugin(
        Name::StorageObjectInUseProtection,
        new_claims,
        Step::Mutate(|_, _, claim| {
            classes::protect(claim, "kubernetes.io/pvc-protection");
            Ok(())
        }),
    ),
    plugin(
        Name::StorageObjectInUseProtection,
        |a| a.target() == ("", "persistentvolumes", "") && creates(a),
        Step::Mutate(|_, _, volume| {
            classes::protect(volume, "kubernetes.io/pv-protection");
            Ok(())
        }),
    ),
    plugin(
        Name::StorageObjectInUseProtection,
        |a| a.target() == ("storage.k8s.io", "volumeattributesclasses", "") && creates(a),
        Step::Mutate(|_, _, class| {
            classes::protect(class, "kubernetes.io/vac-protection");
            Ok(())
        }),
    ),
    plugin(
        Name::OwnerReferencesPermissionEnforcement,
        everything,
        Step::Check(|_, a, object| Box::pin(optional::check_owners(a, object))),
    ),
    plugin(
        Name::PersistentVolumeClaimResize,
        |a| a.target() == ("", "persistentvolumeclaims", ""),
        Step::Validate(|_, a, claim, _| classes::check_resize(a, claim)),
    ),
    // RuntimeClass.
    always(new_pods, Step::Mutate(|_, a, pod| runtime_class::mutate(a.view, pod))),
    // CertificateApproval, CertificateSigning and CertificateSubjectRestriction.
    always(
        |a| matches!(a.target(), ("certificates.k8s.io", "certificatesigningrequests", _)),
        Step::Check(|_, a, request| Box::pin(certificates::check(a, request))),
    ),
    plugin(
        Name::ClusterTrustBundleAttest,
        |a| a.target() == ("certificates.k8s.io", "clustertrustbundles", ""),
        Step::Check(|_, a, bundle| Box::pin(certificates::check_trust_bundle(a, bundle))),
    ),
    plugin(
        Name::DefaultIngressClass,
        |a| a.target() == ("networking.k8s.io", "ingresses", "") && creates(a),
        Step::Mutate(|_, a, ingress| classes::default_ingress(a.view, ingress)),
    ),
    plugin(Name::PodTopologyLabels, new_pods, Step::Mutate(|_, a, pod| nodes::label_pod(a.view, pod))),
    plugin(
        Name::PodTopologyLabels,
        |a| a.target() == ("", "pods", "binding"),
        Step::Mutate(|_, a, binding| nodes::label_binding(a.view, binding)),
    ),
    plugin(
        Name::DenyServiceExternalIps,
        services,
        Step::Validate(|_, a, service, _| optional::check_external_ips(a, service)),
    ),
    // Kubernetes does these checks outside of its plugins.
    always(
        |a| matches!(a.target(), ("certificates.k8s.io", "podcertificaterequests", _)),
        Step::Check(|_, a, request| Box::pin(certificates::check_pod_request(a, request))),
    ),
    always(
        |a| matches!(a.target(), ("resource.k8s.io", "resourceclaims" | "resourceclaimtemplates", _)),
        Step::Validate(|_, a, claim, _| admin_access::check(a, claim)),
    ),
    always(
        |a| a.target() == ("resource.k8s.io", "resourceclaims", "status"),
        Step::Check(|_, a, claim| Box::pin(claim_status::check(a, claim))),
    ),
    always(
        cluster_settings::is_target,
        Step::Mutate(|_, a, namespace| {
            cluster_settings::keep(a, namespace);
            Ok(())
        }),
    ),
    always(
        cluster_settings::is_target,
        Step::Validate(|_, a, namespace, _| cluster_settings::check(a, namespace)),
    ),
    always(own_annotations::is_target, Step::Validate(|_, a, object, _| own_annotations::check(a, object))),
    always(
        dns_config::is_target,
        Step::Validate(|_, a, config_map, _| {
            dns_config::warn(a, config_map);
            Ok(())
        }),
    ),
    always(
        webhook_rules::is_target,
        Step::Validate(|_, a, configuration, _| {
            webhook_rules::warn(a, configuration);
            Ok(())
        }),
    ),
    always(
        cluster_policies::is_target,
        Step::Validate(|_, a, policy, _| {
            cluster_policies::warn(a, policy);
            Ok(())
        }),
    ),
    always(
        |a| a.target() == ("", "services", ""),
        Step::Mutate(|_, a, service| {
            service_families::mutate(a, service);
            Ok(())
        }),
    ),
    always(services, Step::Validate(|_, a, service, _| service_addresses::check(a, service))),
    always(
        |a| matches!(a.target(), ("rbac.authorization.k8s.io", _, "")),
        Step::Check(|_, a, object| Box::pin(escalation::check(a, object))),
    ),
    always(
        |a| matches!(a.target(), ("admissionregistration.k8s.io", _, "")),
        Step::Check(|_, a, object| Box::pin(policy::check_permission(a, object))),
    ),
];

fn relevant<'a>(attributes: &'a Attributes<'_>) -> impl Iterator<Item = &'static Step> + 'a {
    let is_enabled = |plugin: &&Plugin| plugin.name.is_none_or(|name| attributes.has(name));
    PLUGINS.iter().filter(|plugin| (plugin.handles)(attributes)).filter(is_enabled).map(|plugin| &plugin.step)
}

/// Runs the mutating plugins.
pub(super) async fn mutate(
    state: &PluginState,
    attributes: &Attributes<'_>,
    object: &mut Value,
) -> Result<(), Status> {
    for step in relevant(attributes) {
        match step {
            Step::Mutate(mutate) => mutate(state, attributes, object)?,
            Step::CheckSent(check) => check(state, attributes, object).await?,
            Step::Validate(_) | Step::Check(_) => {}
        }
    }
    state.extensions.iter().for_each(|extension| extension.mutate(attributes, object));
    Ok(())
}

/// Runs the validating plugins for a prepared object.
pub(super) async fn validate(
    state: &PluginState,
    attributes: &Attributes<'_>,
    object: &Value,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    for step in relevant(attributes) {
        match step {
            Step::Validate(validate) => validate(state, attributes, object, additions)?,
            Step::Check(check) => check(state, attributes, object).await?,
            Step::Mutate(_) | Step::CheckSent(_) => {}
        }
    }
    state.extensions.iter().try_for_each(|extension| extension.validate(attributes, object, additions))
}

/// Runs the plugins that validate a deletion.
pub(super) fn validate_deletion(attributes: &Attributes<'_>, old: &Value) -> Result<(), Status> {
    namespace::check_delete(attributes.write, old)?;
    match attributes.has(Name::NodeRestriction) {
        true => node_restriction::check_deletion(attributes, old),
        false => Ok(()),
    }
}
