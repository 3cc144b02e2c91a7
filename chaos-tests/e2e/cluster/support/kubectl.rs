//! Runs the unmodified kubectl.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Instant;

use test_support::wait::{self, TIMEOUT};

use crate::cluster::support::local::{Cluster, text};
use crate::cluster::support::tools;

impl Cluster {
    /// kubectl with this cluster's kubeconfig.
    pub fn kubectl(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(tools::kubectl());
        command.arg("--kubeconfig").arg(self.kubeconfig()).args(arguments).stdin(Stdio::null());
        command.env("KUBECACHEDIR", self.scratch("cache")).env("HOME", self.scratch("home"));
        command
    }

    /// Runs kubectl and returns its output, also after a failure.
    pub fn try_k(&self, line: &str) -> Output {
        self.kubectl(&words(line)).output().expect("kubectl runs")
    }

    /// Runs kubectl, which must succeed, and returns its standard output.
    pub fn k(&self, line: &str) -> String {
        let output = self.try_k(line);
        assert!(output.status.success(), "kubectl {line}: {}\n{}", text(&output), self.logs());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs kubectl, which must fail, and returns its output.
    pub fn k_fails(&self, line: &str) -> String {
        let output = self.try_k(line);
        assert!(!output.status.success(), "kubectl {line} succeeded: {}", text(&output));
        text(&output)
    }

    /// `kubectl apply -f -`.
    pub fn apply(&self, manifest: &str) -> String {
        self.k_with_input("apply -f -", manifest)
    }

    pub fn k_with_input(&self, line: &str, input: &str) -> String {
        let output = self.try_k_with_input(line, input);
        assert!(output.status.success(), "kubectl {line}: {}\n{input}\n{}", text(&output), self.logs());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub fn try_k_with_input(&self, line: &str, input: &str) -> Output {
        let mut command = self.kubectl(&words(line));
        command.env_remove(tools::USE_WEBSOCKETS);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("kubectl runs");
        child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("kubectl reads");
        child.wait_with_output().expect("kubectl ends")
    }

    /// Repeats a kubectl command until it succeeds and its output matches; panics after `TIMEOUT`.
    pub fn k_until(&self, line: &str, matches: impl Fn(&str) -> bool) -> String {
        wait::until(&format!("kubectl {line}"), || {
            let output = self.try_k(line);
            let shown = text(&output);
            if output.status.success() && matches(&shown) { Ok(shown) } else { Err(shown) }
        })
    }

    /// Repeats a kubectl command until it fails with this reason, and returns its output.
    pub fn until_refused(&self, line: &str, reason: &str) -> String {
        wait::until(&format!("kubectl {line} fails with {reason:?}"), || {
            let output = self.try_k(line);
            let shown = text(&output);
            if !output.status.success() && shown.contains(reason) { Ok(shown) } else { Err(shown) }
        })
    }

    /// Runs `kubectl create` with these options and returns the created object. The input is JSON, which every kubectl
    /// accepts.
    pub fn k_create(&self, options: &str, object: &serde_json::Value) -> serde_json::Value {
        let made = self.k_with_input(&format!("create {options} -o json -f -"), &object.to_string());
        serde_json::from_str(&made).expect("JSON")
    }

    /// Returns one field of an object, selected by a JSONPath expression.
    pub fn field(&self, object: &str, path: &str) -> String {
        self.k(&format!("get {object} -o jsonpath={{{path}}}"))
    }

    /// Starts kubectl in the background and reads its output line by line.
    pub fn k_follow(&self, line: &str) -> Follow {
        Follow::start(self.kubectl(&words(line)))
    }
}

/// A command in the background. Killed when dropped.
pub struct Follow {
    child: Child,
    lines: Receiver<String>,
    line: String,
}

impl Follow {
    pub fn start(mut command: Command) -> Follow {
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the command runs");
        let (sender, lines) = channel();
        let out = child.stdout.take().expect("a pipe");
        let err = child.stderr.take().expect("a pipe");
        let copy = sender.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                // The receiver may have been dropped.
                let _ = sender.send(line);
            }
        });
        std::thread::spawn(move || {
            for line in BufReader::new(err).lines().map_while(Result::ok) {
                let _ = copy.send(format!("stderr: {line}"));
            }
        });
        Follow { child, lines, line: format!("{command:?}") }
    }

    /// Returns the first line that matches; panics after `TIMEOUT` with all lines received.
    pub fn wait_for(&self, matches: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + TIMEOUT;
        let mut received = Vec::new();
        loop {
            match self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) if matches(&line) => return line,
                Ok(line) => received.push(line),
                Err(RecvTimeoutError::Timeout) => {
                    panic!("{}: timed out after {received:#?}", self.line)
                }
                Err(RecvTimeoutError::Disconnected) => {
                    panic!("{}: exited after {received:#?}", self.line)
                }
            }
        }
    }
}

impl Drop for Follow {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Splits a command line into arguments. Single quotes keep an argument together.
fn words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (index, part) in line.split('\'').enumerate() {
        if index % 2 == 1 { words.push(part) } else { words.extend(part.split_whitespace()) }
    }
    words
}
