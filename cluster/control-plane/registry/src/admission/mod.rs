//! Admission control: plugins, webhooks and policies that change objects or reject valid ones.
//!
//! Order, as in Kubernetes: mutating plugins, mutating policies and webhooks; then, after the object is prepared and
//! validated, validating plugins, policies and webhooks. The quota is charged last, because nothing may reject the
//! request afterwards.
//!
//! - `plugins`: the built-in plugins, one file each; `order`: their ordered table; `enabled`, `config`: their configuration
//! - `checks`: those that cannot be disabled; `warnings`: about objects that have less effect than expected
//! - `dynamic` calls the webhooks and policies of `configured`; `extension`: the part of additions
//! - `attributes`: attributes of a request; `handles`: what the plugins use; `metrics`
//! - `expected_namespace`: the options `namespaceUID` and `assumedNamespace`; `unreadable`: objects that cannot be read

pub mod attributes;
mod checks;
mod config;
mod configured;
mod dynamic;
pub mod enabled;
mod expected_namespace;
mod extension;
pub mod handles;
mod metrics;
mod order;
mod plugins;
mod unreadable;
mod warnings;

pub use attributes::{Attributes, kind_of};
pub use checks::cluster_settings::{initialize_cluster_settings, initialize_time_zone, machine_time_zone};
pub use config::AdmissionConfig;
pub use configured::{CONFIGURATIONS, ConfiguredCell};
pub(crate) use expected_namespace::with_expected_namespace;
pub use extension::{AdmissionExtension, Check};
pub use handles::Handles;
pub use metrics::{PolicyMetrics, WebhookMetrics};
pub use plugins::event_limits::EventLimits;
pub use plugins::images::ImagePolicy;
pub use plugins::optional::ClusterTolerations;
pub use plugins::tolerations::DefaultTolerations;

use std::sync::Arc;
use std::time::Instant;

use api::Status;
use api::json::Value;
use api::writes::delete::DeleteOptions;
use store::EventKind;

use crate::encryption::DecryptError;
use crate::outbound::KubeconfigError;
use crate::storage::{Event, Object, View};
use crate::write::{Operation, Stored, TxnAdditions, Write};
use configured::Configured;
use order::PluginState;
use plugins::event_limits::EventCounts;
use plugins::images::ImageReviews;

/// Admits objects.
pub struct Admission {
    handles: Handles,
    plugins: PluginState,
    /// Configured webhooks and policies.
    configured: ConfiguredCell,
}

impl Admission {
    /// # Errors
    /// The kubeconfig of the image policy webhook is invalid.
    pub fn new(handles: Handles, config: &AdmissionConfig) -> Result<Self, KubeconfigError> {
        let plugins = PluginState {
            event_counts: EventCounts::new(&config.event_limits),
            image_reviews: config.image_policy.as_ref().map(ImageReviews::new).transpose()?,
            pod_security: config.pod_security.clone(),
            default_tolerations: config.default_tolerations,
            limited_resources: config.limited_resources.clone(),
            node_selectors: config.node_selectors.clone(),
            cluster_tolerations: config.cluster_tolerations.clone(),
            omits_default_account: config.omits_default_account,
            extensions: config.extensions.clone(),
        };
        Ok(Self { handles, plugins, configured: ConfiguredCell::default() })
    }

    /// Returns the configured webhooks and policies.
    pub fn configured(&self) -> &ConfiguredCell {
        &self.configured
    }

    /// Keeps the configured webhooks and policies up to date, and starts the extensions.
    /// Calls `on_load` after each complete read.
    pub async fn follow(&self, on_load: impl Fn()) {
        let reset = |view: &View| {
            self.configured.reset(view);
            on_load();
        };
        let change = |event: &Event| {
            self.configured.set(&event.object, event.kind == EventKind::Put);
            self.configured.forget_deletions(event.revision);
            self.forget_series_of_deleted_objects();
        };
        let store = &self.handles.store;
        let starts = self.plugins.extensions.iter().filter_map(|extension| extension.start(store));
        tokio::join!(store.follow_prefix(CONFIGURATIONS, reset, change), futures::future::join_all(starts));
    }

    fn forget_series_of_deleted_objects(&self) {
        let Some(configured) = self.configured.current() else { return };
        let webhooks = configured.mutating.iter().chain(&configured.validating);
        self.handles.webhook_metrics.retain(&webhooks.map(|webhook| webhook.name.as_str()).collect());
        let policies = &configured.policies;
        let validating = policies.validating.iter().flat_map(|bound| &bound.bindings);
        let bindings = validating.chain(policies.mutating.iter().flat_map(|bound| &bound.bindings));
        self.handles
            .policy_metrics
            .retain(&bindings.map(|binding| (&*binding.policy, &*binding.name)).collect());
    }

    /// Fails if this server cannot read a webhook configuration, policy or binding, or lacks the key of a parameter.
    pub fn check_readable(&self, view: &View) -> Result<(), DecryptError> {
        let configured = self.configured.get(view);
        match &configured.unreadable {
            Some(error) => Err(error.clone()),
            None => configured::policy::check_keys(
                &configured.policies,
                &self.handles.served.get().resource_set,
                view,
            ),
        }
    }

    /// Returns the webhooks and policies for a request. Fails if one of them cannot be read.
    fn configured_for(&self, attributes: &Attributes<'_>) -> Result<Arc<Configured>, Status> {
        let configured = self.configured.get(attributes.view);
        match &configured.unreadable {
            Some(error) if !unreadable::is_exempt(attributes) => Err(unreadable::refusal(error)),
            _ => Ok(configured),
        }
    }

    /// Returns whether any webhook or policy is configured, which needs the objects in the requested version.
    pub fn is_configured(&self, view: &View) -> bool {
        !self.configured.get(view).is_empty()
    }

    /// Returns whether webhooks may be called for a write. Their decision is final, so the write then needs a
    /// linearizable view.
    pub fn may_call_webhooks(&self, write: &Write<'_>, view: &View) -> bool {
        let configured = self.configured.get(view);
        let resource = write.resource;
        let subresource = write.subresource.unwrap_or_default();
        let mut hooks = configured.mutating.iter().chain(&configured.validating);
        hooks.any(|hook| hook.criteria.may_match(&resource.plural, subresource))
    }

    /// Returns the attributes of a create, or of an update of `old`.
    pub fn write<'a>(
        &'a self,
        write: &'a Write<'a>,
        view: &'a View,
        name: &'a str,
        old: Option<&'a Value>,
    ) -> Attributes<'a> {
        Attributes::of_write(&self.handles, write, view, name, old)
    }

    /// Runs the mutating stages for a create or update, before validation.
    pub async fn mutate(&self, attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
        let start = Instant::now();
        order::mutate(&self.plugins, attributes, object).await?;
        self.handles.stages.observe("admit_plugins", start);
        let configured = self.configured_for(attributes)?;
        dynamic::mutate(&configured, &self.plugins, attributes, object).await
    }

    /// Sets the fields that only the server may set, after clients' values for them were removed.
    pub fn complete(&self, write: &Write<'_>, view: &View, object: &mut Value, old: Option<&Value>) {
        if write.storage.group == "apiextensions.k8s.io" && write.subresource.is_none() {
            checks::definition::complete(&self.handles.served.get().resource_set, write, view, object, old);
        }
    }

    /// Runs the validating stages for a valid object. Adds the conditions that must still hold in the store's
    /// transaction to `additions`.
    pub async fn validate(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        additions: &mut TxnAdditions,
    ) -> Result<(), Status> {
        let start = Instant::now();
        order::validate(&self.plugins, attributes, object, additions).await?;
        extension::check(&self.plugins.extensions, attributes, object).await?;
        self.handles.stages.observe("check_plugins", start);
        let configured = self.configured_for(attributes)?;
        dynamic::check(&configured, attributes, Some(object)).await?;
        plugins::quota::check(&self.plugins.limited_resources, attributes, object, additions)?;
        warnings::unserved::warn(attributes, object);
        warnings::ignored_fields::warn(attributes, object);
        Ok(())
    }

    /// Runs the validating stages for the deletion of one object. Returns the additions to its transaction.
    pub async fn validate_deletion(
        &self,
        write: &Write<'_>,
        view: &View,
        old: &Stored,
        options: &DeleteOptions,
    ) -> Result<TxnAdditions, Status> {
        let attributes = Attributes::of_delete(&self.handles, write, view, &old.value, options);
        order::validate_deletion(&attributes, &old.value)?;
        let mut additions = TxnAdditions::default();
        for extension in &self.plugins.extensions {
            extension::run(extension.check_deletion(&attributes, old, options, &mut additions)).await?;
        }
        dynamic::check_delete(&*self.configured_for(&attributes)?, &attributes).await?;
        Ok(additions)
    }

    /// Validates the deletion of a collection as a whole. `view` is linearizable.
    pub async fn validate_collection_deletion(
        &self,
        write: &Write<'_>,
        view: &View,
        objects: &[Object],
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        for extension in &self.plugins.extensions {
            extension::run(extension.check_collection(&self.handles, write, view, objects, options)).await?;
        }
        Ok(())
    }

    /// Returns whether the server must not delete this object together with another one.
    pub(crate) fn is_protected(&self, key: &str, object: &Value) -> bool {
        self.plugins.extensions.iter().any(|extension| extension.is_protected(key, object))
    }

    pub fn handles(&self) -> &Handles {
        &self.handles
    }

    /// Runs all stages for an object that is not stored: a binding, eviction, token request or review, or the options
    /// of a connect request. They may change it.
    pub async fn admit_unstored(
        &self,
        write: &Write<'_>,
        operation: Operation,
        name: &str,
        object: &mut Value,
    ) -> Result<(), Status> {
        let store = &self.handles.store;
        let mut view = store.local_view().await?;
        if self.is_configured(&view) {
            view = store.fresh_view().await?;
        }
        let handles = &self.handles;
        let attributes =
            &Attributes { handles, write, view: &view, operation, name, old: None, delete: None };
        if operation == Operation::Create {
            order::mutate(&self.plugins, attributes, object).await?;
            extension::check(&self.plugins.extensions, attributes, object).await?;
        }
        let configured = self.configured_for(attributes)?;
        dynamic::mutate(&configured, &self.plugins, attributes, object).await?;
        if attributes.target() == ("", "pods", "eviction") {
            for extension in &self.plugins.extensions {
                extension::run(extension.check_eviction(attributes, object)).await?;
            }
        }
        dynamic::check(&configured, attributes, Some(object)).await
    }
}
