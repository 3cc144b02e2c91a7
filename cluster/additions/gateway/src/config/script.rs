//! The scripts of rules: the directives of nginx's rewrite module, from the snippets of Ingresses. Texts are templates.

use super::filters::HeaderTemplates;
use crate::pattern::Location;
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Step {
    /// Responds. `text` is the location of a redirect, or else the body.
    Return {
        status: u16,
        text: Option<String>,
        media_type: Option<String>,
    },
    /// Replaces a path that matches. The query is appended, unless the replacement ends with `?`.
    Rewrite {
        pattern: Location,
        replacement: String,
        end: RewriteEnd,
    },
    Set {
        name: String,
        value: String,
    },
    /// The headers of the last block that is entered apply to the response.
    If {
        condition: Condition,
        steps: Vec<Step>,
        headers: HeaderTemplates,
    },
    /// Ends the script, and keeps the rule for a rewritten path.
    Break,
}

/// The continuation after a rewrite.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum RewriteEnd {
    /// The script continues. At its end, the rule is chosen again.
    Continue,
    /// The rule is chosen again.
    Last,
    Break,
    /// The client is redirected with this status.
    Redirect(u16),
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Condition {
    /// `None`: the decoded path.
    pub subject: Option<String>,
    pub test: Test,
    pub is_negated: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Test {
    /// The subject is neither empty nor `0`.
    IsSet,
    Equals(String),
    Matches(Location),
}
