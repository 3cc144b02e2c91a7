//! The result of one check.

use std::fmt;

use rules::trials::{Outcome, Trial};
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Ok,
    /// The check cannot run here, or not yet.
    Skipped,
    /// The cluster may work, or works with less protection.
    Warning,
    Error,
}

#[derive(Debug, Serialize)]
pub struct Finding {
    pub check: String,
    pub status: Status,
    pub message: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}

impl Finding {
    pub fn ok(check: &str, message: impl Into<String>) -> Finding {
        Finding {
            check: check.to_owned(),
            status: Status::Ok,
            message: message.into(),
            remedy: String::new(),
        }
    }

    pub fn warning(check: &str, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { status: Status::Warning, remedy: remedy.into(), ..Finding::ok(check, message) }
    }

    pub fn error(check: &str, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { status: Status::Error, ..Finding::warning(check, message, remedy) }
    }
}

impl From<Trial> for Finding {
    fn from(trial: Trial) -> Finding {
        let status = match trial.outcome {
            Outcome::Passed => Status::Ok,
            Outcome::Skipped => Status::Skipped,
            Outcome::Limited => Status::Warning,
            Outcome::Failed => Status::Error,
        };
        Finding { check: trial.name, status, message: trial.message, remedy: trial.remedy }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = match self.status {
            Status::Ok => "ok",
            Status::Skipped => "skipped",
            Status::Warning => "warning",
            Status::Error => "ERROR",
        };
        write!(f, "{status:<8} {:<16} {}", self.check, self.message)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "\n{:<25} {}", "", self.remedy) }
    }
}
