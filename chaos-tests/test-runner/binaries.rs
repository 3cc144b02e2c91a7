//! Holds back the integration tests of a package until its binaries exist. Cargo compiles both at the same time.

use serde_json::Value;

use crate::job::Job;

pub struct Binaries {
    /// For each binary that is not compiled yet, the path of its manifest.
    missing: Vec<Value>,
    /// Jobs with the paths of their manifests.
    held: Vec<(Value, Job)>,
}

impl Binaries {
    /// Takes the output of `cargo metadata --no-deps`.
    pub fn new(metadata: &Value) -> Binaries {
        let mut missing = Vec::new();
        for package in metadata["packages"].as_array().into_iter().flatten() {
            let targets = package["targets"].as_array().into_iter().flatten();
            missing.extend(
                targets.filter(|target| target["kind"][0] == "bin").map(|_| package["manifest_path"].clone()),
            );
        }
        Binaries { missing, held: Vec::new() }
    }

    /// Records a message of cargo, with its job if it announces a test program. Returns the jobs that can start now.
    pub fn record(&mut self, message: &Value, job: Option<Job>) -> Vec<Job> {
        let manifest = &message["manifest_path"];
        let kind = &message["target"]["kind"][0];
        match job {
            Some(job) if kind == "test" => self.held.push((manifest.clone(), job)),
            Some(job) => return vec![job],
            None if kind == "bin" && message["executable"].is_string() => {
                if let Some(position) = self.missing.iter().position(|missing| missing == manifest) {
                    self.missing.remove(position);
                }
            }
            None => {}
        }
        // No test may be forgotten, even if cargo has not built a binary.
        let has_ended = message["reason"] == "build-finished" && message["success"] == true;
        let ready = self.held.extract_if(.., |(manifest, _)| has_ended || !self.missing.contains(manifest));
        ready.map(|(_, job)| job).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_integration_test_waits_for_all_binaries_of_its_package() {
        let bin = json!({"kind": ["bin"]});
        let package = |path: &str| json!({"manifest_path": path, "targets": [bin, bin]});
        let mut binaries = Binaries::new(&json!({"packages": [package("a"), package("b")]}));
        for (manifest, kind, job, expected) in [
            ("a", "test", "integration", ""),
            ("b", "test", "late", ""),
            ("a", "bin", "unit", "unit"),
            ("c", "test", "without binaries", "without binaries"),
            ("a", "bin", "", ""),
            ("b", "bin", "", ""),
            ("a", "bin", "", "integration"),
        ] {
            let message = json!({"manifest_path": manifest, "target": {"kind": [kind]}, "executable": "x"});
            let job = (!job.is_empty()).then(|| Job { name: job.into(), ..Job::default() });
            let ready: String = binaries.record(&message, job).into_iter().map(|job| job.name).collect();
            assert_eq!(ready, expected, "{message}");
        }
        assert_eq!(binaries.record(&json!({"reason": "build-finished", "success": true}), None).len(), 1);
    }
}
