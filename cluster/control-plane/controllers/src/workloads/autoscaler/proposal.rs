//! Proposal of one metric: replicas, status and description. Texts have Kubernetes' wording.

use super::{
    calculate::{Calculated, Calculator, PodTarget},
    sample::{Measurement, thousandths},
};
use api::formats::quantity::{Format, Quantity};
use k8s_openapi::{
    api::autoscaling::v2::{
        ContainerResourceMetricStatus, ExternalMetricStatus, MetricIdentifier, MetricSpec, MetricStatus,
        MetricTarget, MetricValueStatus, ObjectMetricStatus, PodsMetricStatus, ResourceMetricStatus,
    },
    apimachinery::pkg::api::resource::Quantity as QuantityText,
};

/// Result of a usable metric.
pub(super) struct Proposal {
    pub replicas: i32,
    pub status: MetricStatus,
    /// Name of the metric in conditions and events.
    pub description: String,
}

/// Result of an unusable metric.
pub(super) struct Failure {
    pub reason: &'static str,
    pub message: String,
    /// Name of the metric in the message about all metrics.
    pub subject: String,
}

pub(super) fn propose(
    metric: &MetricSpec,
    measured: Result<Measurement, String>,
    calculator: &Calculator<'_>,
) -> Result<Proposal, Failure> {
    let mut status = MetricStatus { type_: metric.type_.clone(), ..MetricStatus::default() };
    let calculate = |target, resource, container, reason, subject: String| {
        let calculated =
            measured.and_then(|measured| calculate(calculator, &measured, target, resource, container));
        calculated.map_err(|why| {
            let message = match (resource, &target.average_value) {
                ("", _) => why,
                (_, Some(_)) => format!("failed to get {resource} usage: {why}"),
                (_, None) => format!("failed to get {resource} utilization: {why}"),
            };
            Failure { reason, message, subject }
        })
    };
    let (replicas, description) = if let Some(source) = &metric.resource {
        let name = &source.name;
        let reason = "FailedGetResourceMetric";
        let (replicas, current) = calculate(&source.target, name, None, reason, format!("{name} resource"))?;
        status.resource = Some(ResourceMetricStatus { name: name.clone(), current });
        (replicas, describe_resource(name, "resource", &source.target))
    } else if let Some(source) = &metric.container_resource {
        let name = &source.name;
        let container = &source.container;
        let reason = "FailedGetContainerResourceMetric";
        let (replicas, current) =
            calculate(&source.target, name, Some(container), reason, format!("{container} container"))?;
        status.container_resource =
            Some(ContainerResourceMetricStatus { name: name.clone(), container: container.clone(), current });
        (replicas, describe_resource(name, "container resource", &source.target))
    } else if let Some(source) = &metric.pods {
        let (replicas, current) = calculate(&source.target, "", None, "FailedGetPodsMetric", "pods".into())?;
        status.pods = Some(PodsMetricStatus { metric: source.metric.clone(), current });
        (replicas, format!("pods metric {}", source.metric.name))
    } else if let Some(source) = &metric.object {
        let (replicas, current) =
            calculate(&source.target, "", None, "FailedGetObjectMetric", "object".into())?;
        let metric = source.metric.clone();
        let described_object = source.described_object.clone();
        let description = match current.value {
            Some(_) => format!("{} metric {}", described_object.kind, metric.name),
            None => describe_external(&metric),
        };
        status.object = Some(ObjectMetricStatus { metric, described_object, current });
        (replicas, description)
    } else if let Some(source) = &metric.external {
        let subject = format!("{} external", source.metric.name);
        let (replicas, current) = calculate(&source.target, "", None, "FailedGetExternalMetric", subject)?;
        status.external = Some(ExternalMetricStatus { metric: source.metric.clone(), current });
        (replicas, describe_external(&source.metric))
    } else {
        let message = format!("unknown metric source type {:?}", metric.type_);
        return Err(Failure { reason: "InvalidMetricSourceType", message, subject: metric.type_.clone() });
    };
    Ok(Proposal { replicas, status, description })
}

/// Returns the text before the metric's error in the message about all metrics.
pub(super) fn error_prefix(metric: &MetricSpec) -> String {
    match (&metric.external, &metric.object) {
        (Some(source), _) if source.target.average_value.is_some() => {
            format!("failed to get {} external metric: ", source.metric.name)
        }
        (Some(source), _) => format!("failed to get external metric {}: ", source.metric.name),
        (_, Some(source)) if source.target.type_ == "AverageValue" => {
            format!("failed to get {} object metric: ", source.metric.name)
        }
        _ => String::new(),
    }
}

/// Formats the selector of a metric like Kubernetes' events.
pub(super) fn selector_text(metric: &MetricIdentifier) -> String {
    metric.selector.as_ref().map_or_else(|| "nil".into(), crate::common::objects::selector_text)
}

/// Returns the replicas and the current value for the form that the target has.
fn calculate(
    calculator: &Calculator<'_>,
    measured: &Measurement,
    target: &MetricTarget,
    resource: &str,
    container: Option<&str>,
) -> Result<(i32, MetricValueStatus), String> {
    let positive =
        |quantity: &Option<QuantityText>| quantity.as_ref().and_then(thousandths).filter(|n| *n > 0);
    let average = positive(&target.average_value);
    let total = positive(&target.value);
    let percent = target.average_utilization.filter(|percent| *percent > 0 && !resource.is_empty());
    let Calculated { replicas, value, utilization } = match (measured, average, total, percent) {
        (Measurement::PerPod(samples), Some(average), ..) => {
            calculator.per_pod(samples, resource, PodTarget::Average(average))?
        }
        (Measurement::PerPod(samples), .., Some(percent)) => {
            calculator.per_pod(samples, resource, PodTarget::Utilization { percent, container })?
        }
        (Measurement::Total(value), _, Some(total), _) if average.is_none() || target.type_ == "Value" => {
            let value_status = MetricValueStatus { value: Some(quantity(*value, "")), ..Default::default() };
            return Ok((calculator.total(*value, total)?.replicas, value_status));
        }
        (Measurement::Total(value), Some(average), ..) => calculator.shared(*value, average),
        _ => {
            return Err(
                "invalid metric source: neither a value target nor an average value target was set".into()
            );
        }
    };
    let average_value = Some(quantity(value, resource));
    Ok((replicas, MetricValueStatus { average_value, average_utilization: utilization, value: None }))
}

fn quantity(thousandths: i64, resource: &str) -> QuantityText {
    let quantity = match resource {
        "memory" if thousandths % 1000 == 0 => Quantity::from_units(thousandths / 1000, Format::Binary),
        _ => Quantity::from_milli(thousandths),
    };
    QuantityText(quantity.to_string())
}

fn describe_resource(resource: &str, source: &str, target: &MetricTarget) -> String {
    match target.average_value {
        Some(_) => format!("{resource} resource"),
        None => format!("{resource} {source} utilization (percentage of request)"),
    }
}

fn describe_external(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name, selector_text(metric))
}

#[cfg(test)]
mod tests {
    #[test]
    fn averages_keep_fractions_of_bytes() {
        assert_eq!([2_048_000, 2_048_333].map(|n| super::quantity(n, "memory").0), ["2Ki", "2048333m"]);
    }
}
