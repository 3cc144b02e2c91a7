//! ImagePolicyWebhook: a webhook decides which images may run (`imagepolicy.k8s.io/v1alpha1` ImageReview). Disabled
//! unless it is configured.

use std::path::PathBuf;
use std::time::Duration;

use api::Status;
use api::json::{Value, json};
use api::reviews::{ImageReview, ImageReviewStatus};
use serde::Deserialize;
use tokio::time::Instant;

use crate::admission::Attributes;
use crate::outbound::{self, KubeconfigError, OutboundClient, OutboundError, ResponseCache};

/// Timeout of one attempt.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of cached responses, as in Kubernetes.
const CACHED: usize = 1024;
/// Annotations of the pod whose names contain this are sent to the webhook.
const SENT_ANNOTATIONS: &str = ".image-policy.k8s.io/";
/// Prefix of the audit annotations.
const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";

/// Configuration of the plugin, as in Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImagePolicy {
    kubeconfig: PathBuf,
    /// Cache TTLs of allowed and denied responses.
    keep: [Duration; 2],
    /// Admits pods if the webhook fails.
    default_allow: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    image_policy: ImagePolicySection,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ImagePolicySection {
    kube_config_file: PathBuf,
    #[serde(rename = "allowTTL")]
    allow_ttl: i64,
    #[serde(rename = "denyTTL")]
    deny_ttl: i64,
    /// Ignored: retries have the same backoff as those of all webhooks.
    #[serde(rename = "retryBackoff")]
    _retry_backoff: i64,
    default_allow: bool,
}

impl ImagePolicy {
    /// Parses the plugin's configuration.
    ///
    /// # Errors
    /// A field is invalid.
    pub fn from_value(value: &Value) -> Result<Self, String> {
        let File { image_policy: section } =
            api::json::from_value(value.clone()).map_err(|e| e.to_string())?;
        if section.kube_config_file.as_os_str().is_empty() {
            return Err("imagePolicy.kubeConfigFile: Required value".to_owned());
        }
        let keep = [
            cache_ttl("allow cache", section.allow_ttl, Duration::from_secs(300))?,
            cache_ttl("deny cache", section.deny_ttl, Duration::from_secs(30))?,
        ];
        Ok(Self { kubeconfig: section.kube_config_file, keep, default_allow: section.default_allow })
    }
}

/// Converts a cache duration in seconds: 0 is the default, -1 disables the cache.
fn cache_ttl(name: &str, seconds: i64, default: Duration) -> Result<Duration, String> {
    match seconds {
        -1 => Ok(Duration::ZERO),
        0 => Ok(default),
        1..=1800 => Ok(Duration::from_secs(seconds.unsigned_abs())),
        _ => Err(format!("{name}: valid value is between 1s and 30m0s, got {seconds}s")),
    }
}

/// The webhook and its cached responses.
pub struct ImageReviews {
    url: String,
    outbound: OutboundClient,
    cache: ResponseCache<String, ImageReviewStatus>,
    policy: ImagePolicy,
}

impl ImageReviews {
    pub fn new(policy: &ImagePolicy) -> Result<Self, KubeconfigError> {
        let (url, outbound) = outbound::from_file(&policy.kubeconfig)?;
        Ok(Self { url, outbound, cache: ResponseCache::new(CACHED), policy: policy.clone() })
    }

    async fn request_review(&self, spec: &Value) -> Result<(ImageReviewStatus, Instant), OutboundError> {
        let review = json!({
            "kind": "ImageReview", "apiVersion": "imagepolicy.k8s.io/v1alpha1", "metadata": {}, "spec": spec,
        });
        let verdict = self.outbound.review::<ImageReview>(&self.url, &review, TIMEOUT).await?.status;
        let [yes, no] = self.policy.keep;
        let end = Instant::now() + if verdict.allowed { yes } else { no };
        Ok((verdict, end))
    }
}

/// Rejects a pod if the webhook denies one of its images.
pub(crate) async fn check(
    reviews: &ImageReviews,
    attributes: &Attributes<'_>,
    pod: &Value,
) -> Result<(), Status> {
    let spec = review_spec(attributes.subresource(), attributes.namespace(), pod);
    let annotate = |name: &str, value: &str| {
        if let Some(notes) = attributes.notes() {
            notes.annotate(format!("{AUDIT_PREFIX}{name}"), value);
        }
    };
    let verdict = match reviews.cache.get(spec.to_string(), reviews.request_review(&spec)).await {
        Ok(verdict) => verdict,
        Err(error) if reviews.policy.default_allow => {
            tracing::warn!(%error, "the image policy webhook failed; allowing the pod");
            annotate("failed-open", "true");
            return Ok(());
        }
        Err(error) => return Err(attributes.forbid(error.to_string())),
    };
    verdict.audit_annotations.iter().for_each(|(name, value)| annotate(name, value));
    match (verdict.allowed, verdict.reason.as_str()) {
        (true, _) => Ok(()),
        (false, "") => Err(attributes.forbid("one or more images rejected by webhook backend")),
        (false, why) => {
            let why = format!("image policy webhook backend denied one or more images: {why}");
            Err(attributes.forbid(why))
        }
    }
}

/// Returns the `spec` of the ImageReview.
fn review_spec(subresource: &str, namespace: &str, pod: &Value) -> Value {
    let lists: &[&str] =
        if subresource.is_empty() { &["containers", "initContainers"] } else { &["ephemeralContainers"] };
    let containers = lists.iter().flat_map(|list| pod["spec"][*list].as_array().into_iter().flatten());
    let images: Vec<Value> = containers.map(|container| json!({"image": container["image"]})).collect();
    let mut spec = json!({"containers": images, "namespace": namespace});
    let annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    for (name, value) in annotations.filter(|(name, _)| name.contains(SENT_ANNOTATIONS)) {
        spec["annotations"][name] = value.clone();
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_policy_uses_the_configuration_format_of_kubernetes() {
        let read = |policy: Value| ImagePolicy::from_value(&json!({"imagePolicy": policy}));
        let policy =
            read(json!({"kubeConfigFile": "/k", "allowTTL": 60, "denyTTL": -1, "retryBackoff": 500}));
        let keep = [Duration::from_secs(60), Duration::ZERO];
        assert_eq!(policy, Ok(ImagePolicy { kubeconfig: "/k".into(), keep, default_allow: false }));
        let usual = read(json!({"kubeConfigFile": "/k", "defaultAllow": true})).unwrap();
        assert_eq!((usual.keep, usual.default_allow), ([300, 30].map(Duration::from_secs), true));
        for wrong in
            [json!({}), json!({"kubeConfigFile": "/k", "allowTTL": 9999}), json!({"kubeConfig": "/k"})]
        {
            assert!(read(wrong.clone()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn image_review_has_images_and_matching_annotations() {
        let pod = json!({
            "metadata": {"annotations": {"mine": "x", "break.image-policy.k8s.io/glass": "7"}},
            "spec": {
                "containers": [{"name": "a", "image": "one"}], "initContainers": [{"name": "b", "image": "two"}],
                "ephemeralContainers": [{"name": "c", "image": "three"}],
            },
        });
        let annotations = json!({"break.image-policy.k8s.io/glass": "7"});
        assert_eq!(
            review_spec("", "shop", &pod),
            json!({"containers": [{"image": "one"}, {"image": "two"}], "namespace": "shop", "annotations": annotations})
        );
        let debugged = review_spec("ephemeralcontainers", "shop", &pod);
        assert_eq!(debugged["containers"], json!([{"image": "three"}]));
    }
}
