//! Metrics of the node, and the result table.

use std::fmt::{self, Display, Formatter};

pub struct Metric {
    name: &'static str,
    unit: &'static str,
}

pub const RUNNING_P50: Metric = Metric { name: "one pod, create to Running reported, p50", unit: " ms" };
pub const RUNNING_P99: Metric = Metric { name: "one pod, create to Running reported, p99", unit: " ms" };
pub const GONE_P50: Metric = Metric { name: "one pod, delete to gone, p50", unit: " ms" };
pub const EXEC_P50: Metric = Metric { name: "exec `true` through the API, p50", unit: " ms" };
pub const BURST: Metric = Metric { name: "100 pods at once, until all are Running", unit: " pods/s" };
pub const AGENT_IDLE: Metric = Metric { name: "agent, resident, idle", unit: " MB" };
pub const AGENT_BUSY: Metric = Metric { name: "agent, resident, with 100 pods", unit: " MB" };
pub const SHIM: Metric = Metric { name: "shim, resident, each", unit: " MB" };
pub const AGENT_CPU: Metric = Metric { name: "agent, CPU, idle with 100 pods", unit: " % of a core" };
pub const LEFTOVERS: Metric = Metric { name: "leftovers of 1,000 pods", unit: "" };
pub const RUNTIME: Metric =
    Metric { name: "container of `true`: create, start, exit, remove", unit: "x crun or runc" };
pub const LOGS: Metric = Metric { name: "log throughput of one container", unit: " MB/s" };

/// Formats a number with three significant digits, or with all integer digits.
pub fn short(figure: f64) -> String {
    let places = if figure.abs() < 10.0 { 2 } else { usize::from(figure.abs() < 100.0) };
    format!("{figure:.places$}")
}

/// Results, one row per metric.
#[derive(Default)]
pub struct Table(Vec<String>);

impl Table {
    /// Adds a result and prints it.
    pub fn add(&mut self, metric: &Metric, figure: f64) {
        let Metric { name, unit } = metric;
        let figure = short(figure);
        println!("  {name}: {figure}{unit}");
        self.0.push(format!("| {name} | {figure}{unit} |"));
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        writeln!(f, "\n| measurement | result |\n|---|---|")?;
        self.0.iter().try_for_each(|row| writeln!(f, "{row}"))
    }
}
