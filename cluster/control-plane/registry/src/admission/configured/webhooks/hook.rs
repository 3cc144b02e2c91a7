//! A parsed webhook of a configuration.

use std::sync::Arc;
use std::time::Duration;

use api::json::Value;
use kinds::admission::policy::Conditions;

use super::super::expressions::names_controller_manager;
use super::super::matching::Criteria;

/// Kubernetes' default of `timeoutSeconds`.
const DEFAULT_SECONDS: u64 = 10;

/// A webhook of a ValidatingWebhookConfiguration or MutatingWebhookConfiguration.
#[derive(Debug)]
pub struct Hook {
    /// Configuration, name and index: unique even if names are not.
    pub id: String,
    pub configuration: String,
    pub name: String,
    pub criteria: Criteria,
    pub client_config: Value,
    /// `failurePolicy: Ignore`.
    pub ignores_failures: bool,
    pub timeout: Duration,
    /// Has no side effects, so that it may be called for a dry run.
    pub without_side_effects: bool,
    /// `reinvocationPolicy: IfNeeded`.
    pub reinvoked: bool,
    pub conditions: Conditions,
    pub conditions_name_controller_manager: bool,
    /// AdmissionReview version sent to the webhook; none if it supports no known one.
    pub review_version: Option<&'static str>,
}

impl Hook {
    /// Returns the webhooks of a configuration, in order.
    pub fn all_of(configuration: &Value) -> Vec<Arc<Hook>> {
        let name = configuration["metadata"]["name"].as_str().unwrap_or_default();
        let list = configuration["webhooks"].as_array().into_iter().flatten();
        list.enumerate().map(|(n, hook)| Arc::new(Hook::of(name, n, hook))).collect()
    }

    fn of(configuration: &str, number: usize, hook: &Value) -> Hook {
        let name = hook["name"].as_str().unwrap_or_default();
        let seconds = hook["timeoutSeconds"].as_u64().unwrap_or(DEFAULT_SECONDS);
        let mut versions = hook["admissionReviewVersions"].as_array().into_iter().flatten();
        Hook {
            id: format!("{configuration}/{name}/{number}"),
            configuration: configuration.to_owned(),
            name: name.to_owned(),
            criteria: Criteria::of_webhook(hook),
            client_config: hook["clientConfig"].clone(),
            ignores_failures: hook["failurePolicy"] == "Ignore",
            timeout: Duration::from_secs(seconds),
            without_side_effects: matches!(hook["sideEffects"].as_str(), Some("None" | "NoneOnDryRun")),
            reinvoked: hook["reinvocationPolicy"] == "IfNeeded",
            conditions: Conditions::compile(
                hook["matchConditions"].as_array().map_or(&[][..], Vec::as_slice),
                false,
            ),
            conditions_name_controller_manager: names_controller_manager(&hook["matchConditions"]),
            review_version: versions.find_map(|version| match version.as_str() {
                Some("v1") => Some("v1"),
                Some("v1beta1") => Some("v1beta1"),
                _ => None,
            }),
        }
    }
}
