//! Usage of a node and its containers, from two readings of its `/metrics/resource`, or from the `/stats/summary` of a kubelet.
//! All times are the node's.

use std::collections::BTreeMap;

use api::json::Value;

/// Shortest time over which a rate is computed, in milliseconds.
const MIN_WINDOW_MS: i64 = 500;

/// Interval at which a kubelet measures, in milliseconds.
const KUBELET_WINDOW_MS: i64 = 10_000;

/// Namespace and name.
pub(super) type PodName = (String, String);

/// Counters of a node at one time.
#[derive(Debug, Default)]
pub(super) struct Reading {
    node: Counters,
    /// By pod, then container.
    pods: BTreeMap<PodName, BTreeMap<String, Counters>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counters {
    cpu_seconds: Option<f64>,
    /// Time of `cpu_seconds`, in milliseconds since the epoch.
    at_ms: i64,
    memory_bytes: Option<f64>,
    started_ms: Option<i64>,
}

/// Usage of a node or container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Usage {
    /// Average over the window.
    pub nano_cores: u64,
    /// Working set at the end of the window.
    pub memory_bytes: u64,
    /// End of the window, in milliseconds since the epoch.
    pub at_ms: i64,
    pub window_ms: i64,
}

/// Usage of a node and of its pods.
#[derive(Debug)]
pub(super) struct NodeUsage {
    pub node: Usage,
    /// Containers by pod. Only pods in which the usage of every running container is known.
    pub pods: BTreeMap<PodName, Vec<(String, Usage)>>,
}

impl NodeUsage {
    /// Reads a kubelet's summary; `None` if it has no usage of the node.
    pub(super) fn from_summary(summary: &Value) -> Option<NodeUsage> {
        let usage = |stats: &Value| {
            Some(Usage {
                nano_cores: stats["cpu"]["usageNanoCores"].as_u64()?,
                memory_bytes: stats["memory"]["workingSetBytes"].as_u64()?,
                at_ms: stats["cpu"]["time"].as_str()?.parse::<jiff::Timestamp>().ok()?.as_millisecond(),
                window_ms: KUBELET_WINDOW_MS,
            })
        };
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let pod = |pod: &Value| {
            let containers =
                pod["containers"].as_array()?.iter().map(|own| text(&own["name"]).zip(usage(own)));
            let name = text(&pod["podRef"]["namespace"]).zip(text(&pod["podRef"]["name"]));
            name.zip(containers.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty()))
        };
        let pods = summary["pods"].as_array().into_iter().flatten().filter_map(pod).collect();
        Some(NodeUsage { node: usage(&summary["node"])?, pods })
    }
}

impl Reading {
    /// Parses Prometheus' text format. Label values are names of objects, which need no escapes.
    pub(super) fn parse(text: &str) -> Self {
        let mut reading = Self::default();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            // Lines of other metrics are skipped.
            _ = reading.add(line);
        }
        reading
    }

    fn add(&mut self, line: &str) -> Option<()> {
        let mut words = line.split_ascii_whitespace();
        let series = words.next()?;
        let (metric, labels) = series.split_once('{').unwrap_or((series, ""));
        let value = words.next()?.parse::<f64>().ok().filter(|value| value.is_finite() && *value >= 0.0)?;
        let label = |name: &str| {
            let mut pairs = labels.trim_end_matches('}').split(',').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"').to_owned())
        };
        let (counters, field) = match metric.split_once('_')? {
            ("node", field) => (&mut self.node, field),
            ("container", field) => {
                let containers = self.pods.entry((label("namespace")?, label("pod")?)).or_default();
                (containers.entry(label("container")?).or_default(), field)
            }
            _ => return None,
        };
        match field {
            "cpu_usage_seconds_total" => {
                counters.at_ms = words.next()?.parse().ok()?;
                counters.cpu_seconds = Some(value);
            }
            "memory_working_set_bytes" => counters.memory_bytes = Some(value),
            "start_time_seconds" => counters.started_ms = Some((value * 1000.0).round() as i64),
            _ => {}
        }
        Some(())
    }

    /// Returns the usage since an earlier reading; `None` if the node's own counters or its clock went back.
    pub(super) fn usage_since(&self, earlier: &Reading) -> Option<NodeUsage> {
        let pods = self.pods.iter().filter_map(|(pod, containers)| {
            let usage = |(name, now): (&String, &Counters)| {
                let before = earlier.pods.get(pod).and_then(|containers| containers.get(name));
                // A container that has started since then began at zero.
                let start = now.started_ms.map(|at_ms| Counters { cpu_seconds: Some(0.0), at_ms, ..*now });
                let before =
                    before.filter(|before| before.started_ms == now.started_ms).copied().or(start)?;
                Some((name.clone(), now.usage_since(&before)?))
            };
            Some((pod.clone(), containers.iter().map(usage).collect::<Option<_>>()?))
        });
        Some(NodeUsage { node: self.node.usage_since(&earlier.node)?, pods: pods.collect() })
    }
}

impl Counters {
    fn usage_since(&self, earlier: &Counters) -> Option<Usage> {
        let window_ms = self.at_ms.checked_sub(earlier.at_ms).filter(|window| *window >= MIN_WINDOW_MS)?;
        let seconds = Some(self.cpu_seconds? - earlier.cpu_seconds?).filter(|seconds| *seconds >= 0.0)?;
        let nano_cores = (seconds * 1e12 / window_ms as f64).round() as u64;
        Some(Usage { nano_cores, memory_bytes: self.memory_bytes? as u64, at_ms: self.at_ms, window_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a reading at a second. A container is (pod, name, second of its start, CPU seconds).
    fn reading(second: i64, node_cpu: f64, containers: &[(&str, &str, f64, f64)]) -> Reading {
        let at = second * 1000;
        let mut text = format!(
            "# HELP node_cpu_usage_seconds_total x\nnode_cpu_usage_seconds_total {node_cpu} {at}\n\
             node_memory_working_set_bytes 2.048e+03 {at}\nscrape_error 0\nnot a sample\n"
        );
        for (pod, name, started, cpu) in containers {
            let labels = format!("{{container=\"{name}\",namespace=\"ns\",pod=\"{pod}\"}}");
            text += &format!(
                "container_cpu_usage_seconds_total{labels} {cpu} {at}\n\
                 container_memory_working_set_bytes{labels} 1024 {at}\ncontainer_start_time_seconds{labels} {started}\n"
            );
        }
        Reading::parse(&text)
    }

    #[test]
    fn rates_begin_at_the_earlier_reading_or_at_the_start() {
        let before = [
            ("steady", "c", 1.0, 5.0),
            ("restarted", "c", 1.0, 0.5),
            ("gone", "c", 1.0, 1.0),
            ("reset", "c", 1.0, 9.0),
        ];
        let after = [
            ("steady", "c", 1.0, 7.5),
            ("restarted", "c", 106.0, 4.0),
            ("new", "c", 108.0, 1.0),
            ("reset", "c", 1.0, 1.0),
            ("too-young", "a", 101.0, 1.0),
            ("too-young", "b", 109.9, 0.1),
        ];
        let usage = reading(110, 70.0, &after).usage_since(&reading(100, 50.0, &before)).unwrap();
        assert_eq!(
            usage.node,
            Usage { nano_cores: 2_000_000_000, memory_bytes: 2048, at_ms: 110_000, window_ms: 10_000 }
        );
        let pods = usage
            .pods
            .iter()
            .map(|((_, pod), list)| (pod.as_str(), list[0].1.nano_cores / 1_000_000, list[0].1.window_ms));
        assert_eq!(
            pods.collect::<Vec<_>>(),
            [("new", 500, 2000), ("restarted", 1000, 4000), ("steady", 250, 10_000)]
        );
    }

    #[test]
    fn a_reboot_or_a_clock_that_went_back_gives_no_usage() {
        let before = reading(100, 50.0, &[]);
        for after in [
            reading(110, 1.0, &[]),
            reading(90, 60.0, &[]),
            reading(110, f64::NAN, &[]),
            Reading::parse("<html>"),
        ] {
            assert!(after.usage_since(&before).is_none(), "{after:?}");
        }
    }
}
