//! Audit logs of the API servers. Trireme and kube-apiserver have the same options for them.

use std::path::Path;

use anyhow::Result;
use serde_json::json;

/// Audit level of all requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum AuditLevel {
    /// No audit log.
    Off,
    /// One event for each request, without its body.
    Metadata,
    /// The same with the body of the request.
    Request,
}

impl AuditLevel {
    /// Writes the policy into `dir`, and returns the options of the server with this number. Requests wait for the log.
    pub(super) fn options(self, dir: &Path, number: usize) -> Result<Vec<String>> {
        if self == AuditLevel::Off {
            return Ok(Vec::new());
        }
        let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
            "rules": [{"level": format!("{self:?}")}]});
        let path = dir.join(format!("audit-policy-{number}.yaml"));
        std::fs::write(&path, policy.to_string())?;
        Ok(vec![
            format!("--audit-policy-file={}", path.display()),
            format!("--audit-log-path={}", dir.join(format!("audit-{number}/audit.log")).display()),
            "--audit-log-maxsize=100".to_owned(),
            "--audit-log-maxbackup=1".to_owned(),
        ])
    }
}
