//! Reads metrics from `metrics.k8s.io`, `custom.metrics.k8s.io` and `external.metrics.k8s.io`. Errors have Kubernetes'
//! wording.

use super::{
    kinds::Kinds,
    proposal::selector_text,
    sample::{Measurement, Sample, Samples},
};
use crate::common::{api_errors::error_message, objects::selector};
use api::formats::quantity::Quantity;
use client::url_encode;
use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec, ObjectMetricSource};
use serde_json::Value;
use std::time::Duration;

const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";
/// Time limit of one request: an adapter that hangs occupies a worker.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Reader of the metrics of one autoscaler.
pub(super) struct MetricsClient<'a> {
    pub client: &'a kube::Client,
    pub kinds: &'a Kinds,
    pub namespace: &'a str,
    pub pod_selector: &'a str,
}

impl MetricsClient<'_> {
    pub async fn measure(&self, metric: &MetricSpec) -> Result<Measurement, String> {
        if let Some(source) = &metric.resource {
            self.resource(&source.name, None).await
        } else if let Some(source) = &metric.container_resource {
            self.resource(&source.name, Some(&source.container)).await
        } else if let Some(source) = &metric.pods {
            let measured = self.pods(&source.metric).await;
            measured.map_err(|why| format!("unable to get metric {}: {why}", source.metric.name))
        } else if let Some(source) = &metric.object {
            let name = &source.metric.name;
            let object = &source.described_object;
            self.object(source).await.map_err(|why| {
                format!(
                    "unable to get metric {name}: {} on {} {}/{why}",
                    object.kind, self.namespace, object.name
                )
            })
        } else if let Some(source) = &metric.external {
            let name = &source.metric.name;
            let selector = selector_text(&source.metric);
            let measured = self.external(&source.metric).await;
            measured.map_err(|why| {
                format!("unable to get external metric {}/{name}/{selector}: {why}", self.namespace)
            })
        } else {
            Err(format!("unknown metric source type {:?}", metric.type_))
        }
    }

    async fn resource(&self, resource: &str, container: Option<&str>) -> Result<Measurement, String> {
        let namespace = self.namespace;
        let selector = url_encode(self.pod_selector);
        let path =
            format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods?labelSelector={selector}");
        let items = self.items("resource", &path).await;
        let items = items.map_err(|why| format!("unable to get metrics for resource {resource}: {why}"))?;
        Ok(Measurement::PerPod(resource_samples(&items, resource, container)))
    }

    async fn pods(&self, metric: &MetricIdentifier) -> Result<Measurement, String> {
        let path = self.custom_path(&format!("pods/*/{}", url_encode(&metric.name)), metric).await?;
        let items =
            self.items("custom", &format!("{path}&labelSelector={}", url_encode(self.pod_selector))).await?;
        let sample = |item: &Value| {
            let name = item["describedObject"]["name"].as_str().unwrap_or_default().to_owned();
            Ok((name, Sample { value: value_of(item)?, at: time_of(item), window: Duration::ZERO }))
        };
        items.iter().map(sample).collect::<Result<_, String>>().map(Measurement::PerPod)
    }

    async fn object(&self, source: &ObjectMetricSource) -> Result<Measurement, String> {
        let object = &source.described_object;
        let resource = self.kinds.resource(object.api_version.as_deref(), &object.kind).await?;
        let described = match api::status::qualified(&resource.plural, &resource.group) {
            // Always the autoscaler's own namespace: its author may have no access to others.
            resource if resource == "namespaces" => "metrics".to_owned(),
            resource => format!("{resource}/{}", url_encode(&object.name)),
        };
        let path = self
            .custom_path(&format!("{described}/{}", url_encode(&source.metric.name)), &source.metric)
            .await?;
        match self.items("custom", &path).await?.as_slice() {
            [item] => value_of(item).map(Measurement::Total),
            items => Err(format!(
                "unable to fetch metrics from custom metrics API: the custom metrics API server returned {} results \
                 when we asked for exactly one",
                items.len()
            )),
        }
    }

    async fn external(&self, metric: &MetricIdentifier) -> Result<Measurement, String> {
        let namespace = self.namespace;
        let name = url_encode(&metric.name);
        let selector = metric_selector(metric)?;
        let path = format!(
            "/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{name}?labelSelector={selector}"
        );
        let items = self.items("external", &path).await?;
        let sum =
            items.iter().try_fold(0_i64, |sum, item| value_of(item).map(|value| sum.saturating_add(value)));
        sum.map(Measurement::Total)
    }

    /// Returns the path and query of `rest` in the autoscaler's namespace of the custom metrics API.
    async fn custom_path(&self, rest: &str, metric: &MetricIdentifier) -> Result<String, String> {
        let version = self.kinds.version(CUSTOM_GROUP, &["v1beta2", "v1beta1"]).await?.ok_or(
            "unable to fetch metrics from custom metrics API: no custom metrics API (custom.metrics.k8s.io) registered",
        )?;
        let namespace = self.namespace;
        let selector = metric_selector(metric)?;
        Ok(format!(
            "/apis/{CUSTOM_GROUP}/{version}/namespaces/{namespace}/{rest}?metricLabelSelector={selector}"
        ))
    }

    /// Returns the items of a list of the metrics API `api`. An empty list is an error.
    async fn items(&self, api: &str, path: &str) -> Result<Vec<Value>, String> {
        let failed = |why: String| format!("unable to fetch metrics from {api} metrics API: {why}");
        let request =
            http::Request::get(path).header(http::header::ACCEPT, "application/json").body(Vec::new());
        let response = self.client.request_text(request.map_err(|error| failed(error.to_string()))?);
        let text = match tokio::time::timeout(TIMEOUT, response).await {
            Ok(response) => response.map_err(|error| failed(error_message(&error).trim_end().to_owned()))?,
            Err(_) => return Err(failed(format!("no response within {} s", TIMEOUT.as_secs()))),
        };
        let mut list: Value = serde_json::from_str(&text).map_err(|error| failed(error.to_string()))?;
        match list.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) if !items.is_empty() => Ok(items),
            _ => Err(format!("no metrics returned from {api} metrics API")),
        }
    }
}

/// Returns the selector of a metric as the value of a query parameter.
fn metric_selector(metric: &MetricIdentifier) -> Result<String, String> {
    let Some(labels) = &metric.selector else { return Ok(String::new()) };
    let parsed = selector(labels).ok_or_else(|| format!("invalid selector of metric {}", metric.name))?;
    let requirements: Vec<String> = parsed.requirements.iter().map(ToString::to_string).collect();
    Ok(url_encode(&requirements.join(",")))
}

fn value_of(item: &Value) -> Result<i64, String> {
    let value = &item["value"];
    let quantity = Quantity::from_json(&value.clone().into()).ok().filter(|_| !value.is_null());
    quantity
        .map(|quantity| quantity.milli_value())
        .ok_or_else(|| format!("invalid value of a metric: {value}"))
}

fn time_of(item: &Value) -> jiff::Timestamp {
    item["timestamp"].as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Returns the usage of each pod, or of one of its containers. Pods with incomplete usage are left out.
fn resource_samples(items: &[Value], resource: &str, container: Option<&str>) -> Samples {
    let sample = |item: &Value| {
        let containers = item["containers"].as_array()?.iter();
        let counted = containers.filter(|c| container.is_none_or(|name| c["name"] == name));
        let values = counted.map(|c| {
            Some(Quantity::from_json(&c["usage"].get(resource)?.clone().into()).ok()?.milli_value())
        });
        let value = values.collect::<Option<Vec<_>>>()?.into_iter().reduce(i64::saturating_add)?;
        let window = item["window"].as_str().and_then(api::formats::duration::parse).unwrap_or_default();
        Some((item["metadata"]["name"].as_str()?.to_owned(), Sample { value, at: time_of(item), window }))
    };
    items.iter().filter_map(sample).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at};
    use serde_json::json;

    #[test]
    fn usage_is_summed_over_containers() {
        let pod = |name, containers| json!({"metadata": {"name": name}, "timestamp": START, "window": "1m0.5s", "containers": containers});
        let container = |name, usage| json!({"name": name, "usage": usage});
        let main = container("main", json!({"cpu": "250000000n", "memory": "1Ki"}));
        let items = [
            pod("a", json!([main, container("side", json!({"cpu": "1"}))])),
            pod("b", json!([main])),
            pod("empty", json!([])),
        ];
        for (resource, container, expected) in [
            ("cpu", None, &[("a", 1250), ("b", 250)][..]),
            ("memory", None, &[("b", 1_024_000)]),
            ("cpu", Some("side"), &[("a", 1000)]),
        ] {
            let samples = resource_samples(&items, resource, container);
            let found: Vec<_> = samples.iter().map(|(name, sample)| (name.as_str(), sample.value)).collect();
            assert_eq!(found, expected, "{resource} {container:?}");
            assert!(samples.values().all(|s| s.at == at(0) && s.window == Duration::from_millis(60_500)));
        }
    }

    #[test]
    fn values_must_be_quantities() {
        assert_eq!(value_of(&json!({"value": "1500m"})), Ok(1500));
        assert_eq!(value_of(&json!({"value": 2})), Ok(2000));
        assert!(value_of(&json!({"value": "NaN"})).is_err() && value_of(&json!({})).is_err());
    }
}
