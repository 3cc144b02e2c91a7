//! Prints a line for each program as it ends. The last lines say where the time went, and what failed or was left out.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use crate::builds::PACKAGES_OF_CI;
use crate::job::Finished;
use crate::process::Times;

/// Arguments with which the user asks for the output of all programs.
const VERBOSE: [&str; 6] = ["--list", "--nocapture", "--no-capture", "--show-output", "--help", "-h"];

#[derive(Default)]
pub struct Summary {
    /// Tests that are left out count as failed.
    is_strict: bool,
    is_verbose: bool,
    rows: Vec<(Times, String)>,
    passed: usize,
    failed: Vec<String>,
    /// Number of tests that have not run, by reason.
    left_out: BTreeMap<String, usize>,
    note: Option<String>,
}

impl Summary {
    pub fn new(is_strict: bool, arguments: &[String]) -> Summary {
        let is_verbose = arguments.iter().any(|argument| VERBOSE.contains(&argument.as_str()));
        Summary { is_strict, is_verbose, ..Summary::default() }
    }

    pub fn add(&mut self, Finished { name, times, mut results, output }: Finished) {
        if self.is_strict {
            results
                .failed
                .extend(results.left_out.drain(..).map(|(test, reason)| format!("{test} {reason}")));
        }
        if let Some(output) = output.as_ref().filter(|_| self.is_verbose || !results.failed.is_empty()) {
            println!("\n==== {name} ====\n{output}");
        }
        for (test, reason) in results.left_out {
            println!("left out: {name}: {test} {reason}");
            *self.left_out.entry(reason).or_default() += 1;
        }
        for command in results.ignored {
            *self.left_out.entry(format!("runs in {command}")).or_default() += 1;
        }
        let row = match (results.passed, results.failed.len(), output) {
            (0, 0, Some(_)) => return,
            (_, 0, None) => name.clone(),
            (_, _, None) => format!("{name}: FAILED"),
            (passed, 0, _) => format!("{name}: {passed} passed"),
            (passed, failed, _) => format!("{name}: {passed} passed, {failed} FAILED"),
        };
        println!("{}", line(times, &row));
        self.rows.push((times, row));
        self.passed += results.passed;
        self.failed.extend(results.failed.iter().map(|test| format!("{name}: {test}")));
    }

    pub fn add_packages_of_ci(&mut self) {
        self.note = Some(format!("Only .ci/run compiles the tests of {}.", PACKAGES_OF_CI.join(", ")));
    }

    pub fn has_passed(&self) -> bool {
        self.failed.is_empty()
    }

    pub fn text(&mut self, wall: Duration, logs: &Path) -> String {
        self.rows.sort_by_key(|(times, _)| std::cmp::Reverse(times.cpu));
        let total = Times { wall, cpu: self.rows.iter().map(|(times, _)| times.cpu).sum() };
        let mut lines = vec!["\n   wall     CPU".to_owned()];
        lines.extend(self.rows.iter().map(|(times, row)| line(*times, row)));
        lines.push(line(total, &format!("in all. The output of each program is in {}\n", logs.display())));
        lines.extend(self.left_out.iter().map(|(reason, count)| format!("{count:>5} left out: {reason}")));
        lines.extend(self.note.clone());
        lines.extend(self.failed.iter().map(|test| format!("FAILED: {test}")));
        lines.push(format!(
            "\ntest result: {}. {} passed; {} failed; {} ignored or left out; finished in {} s\n",
            if self.has_passed() { "ok" } else { "FAILED" },
            self.passed,
            self.failed.len(),
            self.left_out.values().sum::<usize>(),
            wall.as_secs(),
        ));
        lines.join("\n")
    }
}

fn line(times: Times, text: &str) -> String {
    format!("{:>5.0} s {:>5.0} s  {text}", times.wall.as_secs_f64(), times.cpu.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Results;

    #[test]
    fn a_test_that_is_left_out_is_named_and_fails_only_in_ci() {
        for (is_strict, named, result) in [
            (false, "1 left out: needs root to mount", "ok. 4 passed; 0 failed; 2 ignored"),
            (true, "FAILED: a: t needs root to mount", "FAILED. 4 passed; 1 failed; 1 ignored"),
        ] {
            let mut summary = Summary::new(is_strict, &[]);
            let left_out = vec![("t".into(), "needs root to mount".into())];
            let first = Results { passed: 1, left_out, ..Results::default() };
            let second = Results { passed: 3, ignored: vec![".ci/release"], ..Results::default() };
            for (name, results) in [("a", first), ("b", second)] {
                summary.add(Finished {
                    name: name.into(),
                    times: Times::default(),
                    results,
                    output: Some(String::new()),
                });
            }
            let text = summary.text(Duration::ZERO, Path::new("logs"));
            assert!(text.contains(named) && text.lines().last().unwrap().contains(result), "{text}");
            assert_eq!(summary.has_passed(), !is_strict);
        }
    }
}
