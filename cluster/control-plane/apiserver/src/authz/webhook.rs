//! Webhook authorizer: sends a SubjectAccessReview and caches the response.

use std::time::Duration;

use api::cel::Expression;
use api::json::{Map, Value, json};
use api::reviews::{AccessReview, AccessReviewStatus};
use api::selector::{FieldSelector, LabelSelector, Operator};
use tokio::time::Instant;

use super::config::WebhookAuthorizerConfig;
use super::metrics::Metrics;
use api::User;
use registry::authorization::{Attributes, Decision, Target, Verdict};
use registry::outbound::{self, KubeconfigError, OutboundClient, OutboundError, ResponseCache};

/// Maximum number of cached responses.
const MAX_CACHED_RESPONSES: usize = 8192;
/// Reviews with at least this much client-supplied text, in bytes, are not cached: clients could fill the memory with
/// them.
const MAX_CACHED_REVIEW_BYTES: usize = 10_000;

pub(super) struct WebhookAuthorizer {
    name: String,
    url: String,
    outbound: OutboundClient,
    config: WebhookAuthorizerConfig,
    cache: ResponseCache<String, AccessReviewStatus>,
    metrics: Metrics,
}

impl WebhookAuthorizer {
    pub(super) fn new(
        name: &str,
        config: WebhookAuthorizerConfig,
        metrics: &Metrics,
    ) -> Result<Self, KubeconfigError> {
        let (url, outbound) = outbound::from_file(&config.kubeconfig)?;
        let cache = ResponseCache::new(MAX_CACHED_RESPONSES);
        Ok(Self { name: name.to_owned(), url, outbound, config, cache, metrics: metrics.clone() })
    }

    pub(super) async fn decide(&self, user: &User, attributes: &Attributes<'_>) -> Decision {
        let failed = |error: String| Decision { verdict: self.config.on_error, reason: String::new(), error };
        if !self.config.conditions.is_empty() {
            match matches(&self.config.conditions, &request(user, attributes)) {
                Ok(true) => {}
                Ok(false) => {
                    self.metrics.skipped_by_conditions(&self.name);
                    return Decision::no_opinion("");
                }
                Err(error) => {
                    self.metrics.condition_failed(&self.name);
                    return failed(error);
                }
            }
        }
        let spec = spec(user, attributes);
        let response = match review_bytes(attributes) < MAX_CACHED_REVIEW_BYTES {
            true => self.cache.get(spec.to_string(), self.send_review(&spec)).await,
            false => self.send_review(&spec).await.map(|(status, _)| status),
        };
        match response {
            Ok(status) => decision(status),
            Err(error) => {
                tracing::error!(authorizer = self.name, %error, "Failed to make webhook authorizer request");
                if self.config.on_error == Verdict::NoOpinion {
                    self.metrics.failed_open(&self.name, result_of(&error));
                }
                failed(error.to_string())
            }
        }
    }

    async fn send_review(&self, spec: &Value) -> Result<(AccessReviewStatus, Instant), OutboundError> {
        let version = self.config.version;
        let mut spec = spec.clone();
        if version == "v1beta1"
            && let Some(groups) = spec.as_object_mut().and_then(|s| s.remove("groups"))
        {
            spec["group"] = groups;
        }
        let review = json!({
            "kind": "SubjectAccessReview", "apiVersion": format!("authorization.k8s.io/{version}"),
            "metadata": {}, "spec": spec,
        });
        let begun = Instant::now();
        let response = self.outbound.review::<AccessReview>(&self.url, &review, self.config.timeout).await;
        let result = response.as_ref().map_or_else(result_of, |_| "success");
        self.metrics.request_completed(&self.name, result, begun.elapsed());
        let status = response?.status;
        let cache_ttl = self.config.cache_ttls[usize::from(!status.allowed)];
        Ok((status, Instant::now() + cache_ttl.unwrap_or(Duration::ZERO)))
    }
}

fn result_of(error: &OutboundError) -> &'static str {
    if error.is_timeout() { "timeout" } else { "error" }
}

fn decision(status: AccessReviewStatus) -> Decision {
    let (verdict, error) = match (status.denied, status.allowed) {
        (true, true) => {
            (Verdict::Deny, "webhook subject access review returned both allow and deny response")
        }
        (true, false) => (Verdict::Deny, ""),
        (false, true) => (Verdict::Allow, ""),
        (false, false) => (Verdict::NoOpinion, ""),
    };
    Decision { verdict, reason: status.reason, error: error.to_owned() }
}

/// Evaluates the match conditions: false if one is false, even if others fail; otherwise an error if one fails.
fn matches(conditions: &[Expression], request: &Value) -> Result<bool, String> {
    let mut errors = Vec::new();
    for condition in conditions {
        let source = condition.source();
        match condition.evaluate(request) {
            Ok(Value::Bool(true)) => {}
            Ok(Value::Bool(false)) => return Ok(false),
            Ok(_) => errors
                .push(format!("cel evaluation error: expression '{source}' eval result type should be bool")),
            Err(why) => {
                errors.push(format!("cel evaluation error: expression '{source}' resulted in error: {why}"));
            }
        }
    }
    match errors.as_slice() {
        [] => Ok(true),
        [one] => Err(one.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

/// Builds the CEL variable `request`; empty strings are included.
fn request(user: &User, attributes: &Attributes<'_>) -> Value {
    let mut request = json!({"user": user.name, "groups": user.groups, "uid": user.uid, "extra": user.extra});
    match &attributes.target {
        Target::Url(path) => {
            request["nonResourceAttributes"] = json!({"verb": attributes.verb, "path": path});
        }
        Target::Resource { group, version, resource, subresource, namespace, name, fields, labels } => {
            let mut of = json!({
                "namespace": namespace, "verb": attributes.verb, "group": group, "version": version,
                "resource": resource, "subresource": subresource, "name": name,
            });
            add_selectors(&mut of, fields, labels);
            request["resourceAttributes"] = of;
        }
    }
    request
}

/// Builds the spec of the SubjectAccessReview, without empty fields.
fn spec(user: &User, attributes: &Attributes<'_>) -> Value {
    let mut spec = request(user, attributes);
    let remove_empty = |value: &mut Value| {
        if let Some(map) = value.as_object_mut() {
            map.retain(|_, v| {
                v.as_str() != Some("")
                    && !v.as_array().is_some_and(Vec::is_empty)
                    && !v.as_object().is_some_and(Map::is_empty)
            });
        }
    };
    remove_empty(&mut spec);
    for part in ["resourceAttributes", "nonResourceAttributes"] {
        if let Some(attributes) = spec.get_mut(part) {
            remove_empty(attributes);
        }
    }
    spec
}

/// An invalid selector is omitted: the request is then authorized for all objects.
fn add_selectors(attributes: &mut Value, fields: &str, labels: &str) {
    let fields: Vec<Value> = FieldSelector::parse(fields)
        .map(|s| s.requirements)
        .unwrap_or_default()
        .into_iter()
        .map(|r| {
            let operator = if r.negated { "NotIn" } else { "In" };
            json!({"key": r.field, "operator": operator, "values": [r.value]})
        })
        .collect();
    let labels: Vec<Value> = LabelSelector::parse(labels)
        .map(|s| s.requirements)
        .unwrap_or_default()
        .into_iter()
        .filter_map(|r| {
            let operator = match r.operator {
                Operator::Equals | Operator::In => "In",
                Operator::NotEquals | Operator::NotIn => "NotIn",
                Operator::Exists => "Exists",
                Operator::DoesNotExist => "DoesNotExist",
                Operator::GreaterThan | Operator::LessThan => return None,
            };
            let mut requirement = json!({"key": r.key, "operator": operator});
            if !r.values.is_empty() {
                requirement["values"] = r.values.into();
            }
            Some(requirement)
        })
        .collect();
    for (name, requirements) in [("fieldSelector", fields), ("labelSelector", labels)] {
        if !requirements.is_empty() {
            attributes[name] = json!({"requirements": requirements});
        }
    }
}

/// Returns the size of the client-supplied text in bytes.
fn review_bytes(attributes: &Attributes<'_>) -> usize {
    attributes.verb.len()
        + match &attributes.target {
            Target::Url(path) => path.len(),
            Target::Resource { group, version, resource, subresource, namespace, name, fields, labels } => {
                [group, version, resource, subresource, namespace, name, fields, labels]
                    .iter()
                    .map(|text| text.len())
                    .sum()
            }
        }
}

#[cfg(test)]
mod tests {
    use super::super::config::request_type;
    use super::*;

    #[test]
    fn review_spec_matches_kubernetes() {
        let user = User { uid: "7".to_owned(), ..User::new("ada", &["devs"]) };
        let target = Target::Resource {
            group: "apps",
            version: "v1",
            resource: "deployments",
            subresource: "",
            namespace: "shop",
            name: "",
            fields: "metadata.name!=x",
            labels: "a in (b,c),!d",
        };
        let attributes = Attributes { verb: "list", target };
        assert_eq!(
            spec(&user, &attributes),
            json!({
                "user": "ada", "uid": "7", "groups": ["devs"],
                "resourceAttributes": {
                    "verb": "list", "group": "apps", "version": "v1", "resource": "deployments", "namespace": "shop",
                    "fieldSelector": {"requirements": [{"key": "metadata.name", "operator": "NotIn", "values": ["x"]}]},
                    "labelSelector": {"requirements": [
                        {"key": "a", "operator": "In", "values": ["b", "c"]}, {"key": "d", "operator": "DoesNotExist"},
                    ]},
                },
            })
        );
        let path = Attributes { verb: "get", target: Target::Url("/version") };
        let request = spec(&User::new("eve", &[]), &path);
        assert_eq!(
            request,
            json!({"user": "eve", "nonResourceAttributes": {"verb": "get", "path": "/version"}})
        );
    }

    #[test]
    fn match_conditions_select_requests() {
        let compile = |source: &str| Expression::compile(source, "request", request_type()).unwrap();
        let target = Target::resource("", "secrets", "shop", "s");
        let request = request(&User::new("ada", &["devs"]), &Attributes { verb: "get", target });
        let table: [(&[&str], Option<bool>); 6] = [
            (
                &["has(request.resourceAttributes)", "request.resourceAttributes.namespace == 'shop'"],
                Some(true),
            ),
            (&["'devs' in request.groups && request.resourceAttributes.subresource == ''"], Some(true)),
            (&["has(request.nonResourceAttributes)"], Some(false)),
            (&["request.nonResourceAttributes.path == '/'"], None),
            (&["request.nonResourceAttributes.path == '/'", "request.user == 'eve'"], Some(false)),
            (&["request.user"], None),
        ];
        for (sources, expected) in table {
            let conditions: Vec<Expression> = sources.iter().map(|s| compile(s)).collect();
            assert_eq!(matches(&conditions, &request).ok(), expected, "{sources:?}");
        }
    }

    #[test]
    fn review_status_is_converted_to_a_decision() {
        let table = [
            (json!({"allowed": true, "reason": "r"}), Verdict::Allow, ""),
            (json!({"allowed": false, "reason": "r"}), Verdict::NoOpinion, ""),
            (json!({"allowed": false, "denied": true, "reason": "r"}), Verdict::Deny, ""),
            (json!({"allowed": true, "denied": true, "reason": "r"}), Verdict::Deny, "both allow and deny"),
        ];
        for (status, verdict, error) in table {
            let decision = decision(api::json::from_value(status.clone()).unwrap());
            assert_eq!((decision.verdict, decision.reason.as_str()), (verdict, "r"), "{status}");
            assert!(decision.error.contains(error) && decision.error.is_empty() == error.is_empty());
        }
    }
}
