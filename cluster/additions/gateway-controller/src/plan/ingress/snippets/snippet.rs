//! The meaning of a snippet.

use gateway::{
    config::{Filter, HeaderChanges, HeaderTemplates, PathMatch, Replacement, RewriteEnd, Step},
    text::Name,
};
use ipnet::IpNet;

#[derive(Default)]
pub struct Snippet {
    pub text: String,
    pub headers: HeaderTemplates,
    /// Headers of the client that are removed before authentication.
    pub cleared: Vec<Name>,
    pub steps: Vec<Step>,
    /// If it is not empty, other addresses are refused.
    pub allowed: Vec<IpNet>,
    pub denied: Vec<IpNet>,
    /// True if it has `allow` or `deny`.
    pub lists_addresses: bool,
    /// `satisfy any`.
    pub is_any: bool,
    pub replacements: Vec<Replacement>,
    pub locations: Vec<SnippetLocation>,
    /// `proxy_ssl_name`.
    pub backend_name: Option<String>,
    pub keeps_unusual_names: bool,
    /// Reasons and messages of events.
    pub warnings: Vec<(&'static str, String)>,
    /// Its estimated size in a routing table.
    pub bytes: usize,
}

pub struct SnippetLocation {
    pub modifier: Modifier,
    pub text: String,
    pub path: PathMatch,
    pub body: Snippet,
    /// True if its body is not supported, and is replaced by a refusal.
    pub is_closed: bool,
}

/// In the order of precedence, the strongest last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Modifier {
    Prefix,
    Regex,
    /// `^~`: a prefix that goes before regular expressions.
    Preferred,
    Exact,
}

impl Snippet {
    pub fn sources(&self) -> Option<Filter> {
        let is_open = self.allowed.is_empty() && self.denied.is_empty();
        (!is_open).then(|| Filter::Sources { allow: self.allowed.clone(), deny: self.denied.clone() })
    }

    pub fn header_filter(&self) -> Option<Filter> {
        (self.headers.count() > 0).then(|| Filter::Headers(self.headers.clone()))
    }

    /// Returns whether it refuses some requests.
    pub fn restricts(&self) -> bool {
        self.sources().is_some() || self.refuses_by_request()
    }

    /// Returns whether it refuses requests for more than their address. A conditional redirect may lead to a login.
    pub fn refuses_by_request(&self) -> bool {
        let answers = |step: &Step| {
            matches!(step, Step::Return { .. } | Step::Rewrite { end: RewriteEnd::Redirect(_), .. })
        };
        let refuses = |step: &Step| match step {
            Step::Return { status, .. } => *status >= 400,
            Step::If { steps, .. } => {
                steps.iter().any(|step| answers(step) || matches!(step, Step::If { .. }))
            }
            _ => false,
        };
        self.steps.iter().any(refuses) || self.locations.iter().any(|location| location.body.restricts())
    }

    pub fn clearing_filter(&self) -> Option<Filter> {
        let changes = HeaderChanges { remove: self.cleared.clone(), ..HeaderChanges::default() };
        (!self.cleared.is_empty()).then_some(Filter::RequestHeaders(changes))
    }

    pub fn has_effect(&self) -> bool {
        let has_rules = !self.steps.is_empty() || !self.locations.is_empty() || self.sources().is_some();
        has_rules || self.headers.count() > 0 || !self.cleared.is_empty() || self.keeps_unusual_names
    }
}
