//! Table of medians, with the ratio of each side to the last one.

use std::collections::BTreeMap;

use crate::measure::median;
use crate::node::table::short;

#[derive(Clone, Copy)]
pub enum Unit {
    Seconds,
    Bytes,
    PerSecond,
}

impl Unit {
    fn show(self, figure: f64) -> String {
        let (factor, unit) = match self {
            _ if figure.is_nan() => return String::new(),
            Unit::Seconds if figure.abs() < 1e-3 => (1e6, " µs"),
            Unit::Seconds if figure.abs() < 1.0 => (1e3, " ms"),
            Unit::Seconds => (1.0, " s"),
            Unit::Bytes => (1e-6, " MB"),
            Unit::PerSecond => (1.0, "/s"),
        };
        format!("{}{unit}", short(figure * factor))
    }
}

pub struct Sample {
    pub work: String,
    pub size: String,
    pub unit: Unit,
    /// Result in `unit`, and CPU time in seconds. Either may be NaN.
    pub figures: [f64; 2],
}

impl Sample {
    pub fn new(work: &str, size: &str, unit: Unit, figures: [f64; 2]) -> Sample {
        Sample { work: work.to_owned(), size: size.to_owned(), unit, figures }
    }

    pub fn time(work: &str, size: &str, elapsed: f64, cpu: f64) -> Sample {
        Sample::new(work, size, Unit::Seconds, [elapsed, cpu])
    }
}

#[derive(Default)]
pub struct Results {
    pub sides: Vec<String>,
    samples: Vec<(String, Sample)>,
}

impl Results {
    /// Adds a sample and prints it.
    pub fn add(&mut self, side: &str, sample: Sample) {
        let Sample { work, size, unit, figures: [result, cpu] } = &sample;
        println!("  {side}: {work}, {size}: {} [{}]", unit.show(*result), Unit::Seconds.show(*cpu));
        if !self.sides.iter().any(|known| known == side) {
            self.sides.push(side.to_owned());
        }
        self.samples.push((side.to_owned(), sample));
    }

    pub fn table(&self) -> String {
        let Some((peer, others)) = self.sides.split_last() else { return String::new() };
        let ratios = others.iter().map(|side| format!("{side} / {peer}"));
        let titles = Vec::from_iter(self.sides.iter().cloned().chain(ratios));
        let mut table =
            format!("| work | size | {} | CPU: {} |\n", titles.join(" | "), titles.join(" | CPU: "));
        table += &format!("|{}\n", "---|".repeat(2 + 2 * titles.len()));
        // Rows are in the order of their first samples, with the sizes of one work together.
        let mut rows = BTreeMap::<_, Vec<_>>::new();
        for entry @ (_, sample) in &self.samples {
            let work = self.samples.iter().position(|(_, other)| other.work == sample.work);
            let size = self
                .samples
                .iter()
                .position(|(_, other)| other.work == sample.work && other.size == sample.size);
            rows.entry((work, size)).or_default().push(entry);
        }
        for samples in rows.values() {
            let Sample { work, size, unit, .. } = &samples[0].1;
            let mut cells = Vec::new();
            for (index, unit) in [*unit, Unit::Seconds].into_iter().enumerate() {
                let of_side = |side| samples.iter().filter(move |s| s.0 == side).map(|s| s.1.figures[index]);
                let medians = Vec::from_iter(self.sides.iter().map(|side| median(of_side(side.as_str()))));
                let ratios = medians[..others.len()].iter().map(|figure| figure / medians[others.len()]);
                cells.extend(medians.iter().map(|figure| unit.show(*figure)));
                cells.extend(
                    ratios.map(|ratio| if ratio.is_nan() { String::new() } else { format!("{ratio:.3}") }),
                );
            }
            table += &format!("| {work} | {size} | {} |\n", cells.join(" | "));
        }
        table
    }
}
