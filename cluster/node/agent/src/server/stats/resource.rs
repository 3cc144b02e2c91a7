//! `/metrics/resource`: metrics for the metrics server, which `kubectl top` and autoscalers use.

use jiff::Timestamp;
use runtime::{Detail, Runtime, Stats};

use super::machine::MachineStats;
use super::text::Text;
use super::{Sample, StatsProvider, samples};
use crate::pod::spec;
use crate::pod::workers::PodView;

/// Name, type, help, value; whether samples have a timestamp.
type Family<T> = (&'static str, &'static str, &'static str, fn(&T) -> f64, bool);

fn container_families<'v>() -> [Family<Sample<'v>>; 3] {
    [
        (
            "container_cpu_usage_seconds_total",
            "counter",
            "Cumulative cpu time consumed by the container in core-seconds",
            |s| s.counters.stats.cpu_ns as f64 / 1e9,
            true,
        ),
        (
            "container_memory_working_set_bytes",
            "gauge",
            "Current working set of the container in bytes",
            |s| s.counters.stats.memory_working_set as f64,
            true,
        ),
        (
            "container_start_time_seconds",
            "gauge",
            "Start time of the container since unix epoch in seconds",
            |s| s.started_at.as_millisecond() as f64 / 1e3,
            false,
        ),
    ]
}

pub fn resource(provider: &StatsProvider) -> Vec<u8> {
    let at = Timestamp::now().as_millisecond();
    let views = provider.workers.views();
    let all: Vec<Sample<'_>> =
        views.iter().flat_map(|v| samples(&provider.runtime, v, Detail::Usage)).collect();
    let mut text = Text::default();
    for (name, kind, help, value, is_now) in container_families() {
        text.family(name, kind, help);
        for s in &all {
            let labels = [("container", s.container), ("namespace", s.namespace()), ("pod", s.pod_name())];
            text.sample(name, &labels, value(s), is_now.then_some(at));
        }
    }
    let machine = MachineStats::read();
    let node: [(&str, &str, &str, f64); 3] = [
        (
            "node_cpu_usage_seconds_total",
            "counter",
            "Cumulative cpu time consumed by the node in core-seconds",
            machine.cpu_ns as f64 / 1e9,
        ),
        (
            "node_memory_working_set_bytes",
            "gauge",
            "Current working set of the node in bytes",
            machine.working_set() as f64,
        ),
        (
            "node_swap_usage_bytes",
            "gauge",
            "Current swap usage of the node in bytes. Reported only on non-windows systems",
            (machine.swap_total - machine.swap_free) as f64,
        ),
    ];
    for (name, kind, help, value) in node {
        text.family(name, kind, help);
        text.sample(name, &[], value, Some(at));
    }
    write_pods(&provider.runtime, &views, &mut text, at);
    for name in ["resource_scrape_error", "scrape_error"] {
        text.family(name, "gauge", "1 if there was an error while getting container metrics, 0 otherwise");
        text.sample(name, &[], 0.0, None);
    }
    text.finish()
}

fn write_pods(runtime: &Runtime, views: &[PodView], text: &mut Text, at: i64) {
    let totals = views.iter().filter(|v| v.is_running());
    let totals = totals.filter_map(|v| Some((v, runtime.sandbox_stats(v.state.uid()).ok()?)));
    let totals: Vec<_> = totals.collect();
    let families: [Family<Stats>; 2] = [
        (
            "pod_cpu_usage_seconds_total",
            "counter",
            "Cumulative cpu time consumed by the pod in core-seconds",
            |s| s.cpu_ns as f64 / 1e9,
            true,
        ),
        (
            "pod_memory_working_set_bytes",
            "gauge",
            "Current working set of the pod in bytes",
            |s| s.memory_working_set as f64,
            true,
        ),
    ];
    for (name, kind, help, value, _) in families {
        text.family(name, kind, help);
        for (view, stats) in &totals {
            let pod = &view.state.pod;
            let labels = [("namespace", spec::namespace(pod)), ("pod", spec::name(pod))];
            text.sample(name, &labels, value(stats), Some(at));
        }
    }
}
