//! Values of metrics. All are in thousandths of their unit.

use api::formats::quantity::Quantity;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as QuantityText;
use std::{collections::BTreeMap, time::Duration};

/// Value of a metric for one pod.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sample {
    pub value: i64,
    /// End of the measurement.
    pub at: Timestamp,
    /// Duration of the measurement; zero if it is unknown.
    pub window: Duration,
}

/// Samples by the name of the pod.
pub(super) type Samples = BTreeMap<String, Sample>;

/// Result of reading one metric.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Measurement {
    PerPod(Samples),
    /// Value of an object, or the sum of an external metric.
    Total(i64),
}

/// Returns the thousandths of a quantity; `None` if it is invalid.
pub(super) fn thousandths(quantity: &QuantityText) -> Option<i64> {
    Quantity::parse(&quantity.0).ok().map(|quantity| quantity.milli_value())
}
