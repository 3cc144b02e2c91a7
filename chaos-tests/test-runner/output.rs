//! Reads the results from the output of a test program.

use std::process::ExitStatus;

use test_support::{debian, tiers};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Results {
    pub passed: usize,
    /// Names of tests, or the way in which the program failed.
    pub failed: Vec<String>,
    /// Tests that this machine cannot run, each with its reason.
    pub left_out: Vec<(String, String)>,
    /// For each test of a higher tier, the command that runs it.
    pub ignored: Vec<&'static str>,
}

/// A program that ends with an error fails, unless all its failed tests lack a Debian package.
pub fn parse(output: &str, status: ExitStatus) -> Results {
    let mut results = Results::default();
    for (name, outcome) in output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... ")) {
        if let Some(reason) = outcome.strip_prefix("left out, ") {
            results.left_out.push((name.to_owned(), reason.to_owned()));
        } else if outcome.starts_with("ignored") {
            results.ignored.extend(tiers::command_of_ignored(name.trim()));
        }
    }
    // A test may run its own program again, which then prints a result, too.
    let Some((before, result)) = output.rsplit_once("\ntest result: ") else {
        results.failed.extend((!status.success()).then(|| format!("it ended without a result ({status})")));
        return results;
    };
    let count = |word: &str| result.split_once(word)?.0.rsplit(' ').next()?.parse::<usize>().ok();
    results.passed = count(" passed").unwrap_or(0);
    let failures = before.rsplit_once("\nfailures:\n").filter(|_| count(" failed") != Some(0));
    let names: Vec<&str> = failures.map_or("", |(_, names)| names).split_whitespace().collect();
    for name in &names {
        match missing_package(before, name) {
            Some(reason) => results.left_out.push(((*name).to_owned(), reason.to_owned())),
            None => results.failed.push((*name).to_owned()),
        }
    }
    let is_explained = !names.is_empty() && status.code() == Some(101);
    if !status.success() && !is_explained {
        results.failed.push(format!("it ended with {status}"));
    }
    results
}

/// Returns the reason if a test has failed because a Debian package cannot be downloaded.
fn missing_package<'o>(output: &'o str, test: &str) -> Option<&'o str> {
    let report = output.rsplit_once(&format!("\n---- {test} "))?.1;
    let report = report.split("\n---- ").next()?;
    report[report.find(debian::UNAVAILABLE)?..].lines().next()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    const PASSED: &str = "\ntest result: ok. 12 passed; 0 failed; 0 ignored\n";

    fn exit(code: i32) -> ExitStatus {
        ExitStatus::from_raw(code << 8)
    }

    #[test]
    fn tests_are_passed_failed_left_out_or_of_a_higher_tier() {
        let reason = format!("{}nginx", debian::UNAVAILABLE);
        let output = format!(
            "test a ... ok\ntest slow ... ignored, ci: slow\ntest machine::swap   ... ignored\n\
             test dns_process::main ... ignored, no test\n{PASSED}\nfailures:\n\n\
             ---- b stdout ----\npanicked\n\n---- b::c ----\ntest panicked: {reason}\nE: apt\n\n\
             failures:\n    b\n    b::c\n\ntest result: FAILED. 1 passed; 2 failed; 3 ignored\n\n\
             test d ... left out, needs root to mount\n"
        );
        let expected = Results {
            passed: 1,
            failed: vec!["b".into()],
            left_out: vec![("d".into(), "needs root to mount".into()), ("b::c".into(), reason)],
            ignored: vec![".ci/run", ".ci/release"],
        };
        assert_eq!(parse(&output, exit(101)), expected);
    }

    #[test]
    fn an_error_without_a_failed_test_is_a_failure() {
        assert_eq!(parse(PASSED, exit(0)), Results { passed: 12, ..Results::default() });
        for (output, status) in [(PASSED, exit(1)), ("test a ... ", exit(101)), ("", ExitStatus::from_raw(9))]
        {
            assert_eq!(parse(output, status).failed.len(), 1, "{output} {status}");
        }
    }
}
