//! Removal of the series of deleted objects. Their names are labels, so a server would otherwise grow with each new name.

use std::collections::HashMap;

use prometheus::core::{Collector, MetricVec, MetricVecBuilder};
use prometheus::proto::Metric;

/// One series of a metric.
pub struct Series<'a>(&'a Metric);

impl Series<'_> {
    /// Returns the value of a label, which is empty if the metric lacks it.
    pub fn label(&self, name: &str) -> &str {
        self.0.get_label().iter().find(|label| label.name() == name).map_or("", |label| label.value())
    }

    /// Returns whether it is a gauge of zero, or no gauge.
    pub fn is_zero(&self) -> bool {
        self.0.get_gauge().get_value() == 0.0
    }
}

/// A metric with labels, of any type.
pub trait Family {
    /// Removes the series for which `is_kept` is false. Handles of them stay valid, but are no longer reported.
    fn retain(&self, is_kept: &dyn Fn(&Series<'_>) -> bool);
}

impl<B: MetricVecBuilder> Family for MetricVec<B> {
    fn retain(&self, is_kept: &dyn Fn(&Series<'_>) -> bool) {
        for family in self.collect() {
            for metric in family.get_metric().iter().filter(|metric| !is_kept(&Series(metric))) {
                let labels: HashMap<&str, &str> =
                    metric.get_label().iter().map(|label| (label.name(), label.value())).collect();
                // Fails only if another thread has removed it.
                let _ = self.remove(&labels);
            }
        }
    }
}

/// Calls [`Family::retain`] for each of the metrics.
pub fn retain(families: &[&dyn Family], is_kept: impl Fn(&Series<'_>) -> bool) {
    families.iter().for_each(|family| family.retain(&is_kept));
}
