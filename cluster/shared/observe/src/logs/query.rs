//! Parameters of a search.

use api::formats::pattern::{self, Dialect};
use api::selector::{LabelSelector, check_requirements};
use jiff::Timestamp;
use regex::bytes::Regex;
use regex_syntax::hir::{Hir, HirKind};

use super::results::{Source, time_text};

const DEFAULT_LIMIT: usize = 200;
/// Maximum number of lines that one search returns.
pub const MAX_LIMIT: usize = 5000;
/// Size of the largest pattern that is matched against joined lines. A match cannot be interrupted, and can take a step for each
/// node and byte. At this size, the longest line takes no longer than one record with the largest pattern: about 5 s.
const MAX_PATTERN_NODES: usize = 800;
/// Number of characters of a parameter that an error quotes.
const QUOTED_CHARS: usize = 100;

/// A search. Empty texts select everything.
#[derive(Clone, Debug)]
pub struct Query {
    pub namespace: String,
    pub pod: String,
    pub container: String,
    pub node: String,
    /// Only later lines.
    pub since: Option<Timestamp>,
    /// Only lines up to this time.
    pub until: Option<Timestamp>,
    pub limit: usize,
    pub follow: bool,
    labels: (String, LabelSelector),
    pub(super) pattern: Option<Regex>,
    /// Finds the candidates for `pattern` in a whole block, which is much faster than a search in each line.
    pub(super) block_pattern: Option<Regex>,
    /// The pattern exceeds [`MAX_PATTERN_NODES`].
    pub(super) is_complex: bool,
}

impl Query {
    /// Parses the parameters of a URL. A pattern can take 0.1 s: do not call this on the workers of a runtime.
    ///
    /// # Errors
    /// The parameter that is invalid or unknown, with the reason.
    pub fn parse<'p>(parameters: impl IntoIterator<Item = (&'p str, &'p str)>) -> Result<Self, String> {
        let selector = |text: &str| {
            LabelSelector::parse(text)
                .and_then(|parsed| check_requirements("it", parsed.requirements.len()).map(|()| parsed))
                .map(|parsed| (text.to_owned(), parsed))
                .map_err(|status| status.message)
        };
        let mut query = Self {
            namespace: String::new(),
            pod: String::new(),
            container: String::new(),
            node: String::new(),
            since: None,
            until: None,
            limit: DEFAULT_LIMIT,
            follow: false,
            labels: selector("")?,
            pattern: None,
            block_pattern: None,
            is_complex: false,
        };
        let mut source = None;
        for (name, value) in parameters.into_iter().filter(|(_, value)| !value.is_empty()) {
            let invalid = |reason: &str| invalid(name, value, reason);
            let time = || value.parse().map(Some).map_err(|_| invalid("must be like 2026-01-02T15:04:05Z"));
            match name {
                "namespace" => query.namespace = value.to_owned(),
                "pod" => query.pod = value.to_owned(),
                "container" => query.container = value.to_owned(),
                "node" => query.node = value.to_owned(),
                "labelSelector" => query.labels = selector(value).map_err(|reason| invalid(&reason))?,
                "pattern" => source = Some(value),
                "since" => query.since = time()?,
                "until" => query.until = time()?,
                "limit" => {
                    let limit = value.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit));
                    query.limit = limit.ok_or_else(|| invalid(&format!("must be 1 to {MAX_LIMIT}")))?;
                }
                "follow" => query.follow = value.parse().map_err(|_| invalid("must be true or false"))?,
                // Added by clients of the Kubernetes API.
                "timeout" => {}
                _ => return Err(format!("unknown parameter {name:?}")),
            }
        }
        if query.follow && query.until.is_some() {
            return Err("until cannot be combined with follow".to_owned());
        }
        // Only the last one counts, and a URL can have hundreds.
        if let Some(source) = source {
            let compiled = pattern::compile(source, Dialect::LogSearch);
            query.pattern = Some(compiled.map_err(|error| invalid("pattern", source, &error.to_string()))?);
            let tree = regex_syntax::ParserBuilder::new().utf8(false).build().parse(source);
            query.is_complex = !tree.is_ok_and(|tree| count_nodes(&tree) <= MAX_PATTERN_NODES);
            query.block_pattern = match super::anchors::for_records(source) {
                // It may exceed a limit.
                Some(rewritten) => pattern::compile(&rewritten, Dialect::LogSearch).ok(),
                None => query.pattern.clone(),
            };
        }
        Ok(query)
    }

    /// Returns the query of a URL, which [`Query::parse`] accepts.
    pub fn encode(&self) -> String {
        let time = |time: Option<Timestamp>| time.map(time_text).unwrap_or_default();
        let parameters = [
            ("namespace", self.namespace.as_str()),
            ("pod", &self.pod),
            ("container", &self.container),
            ("node", &self.node),
            ("labelSelector", &self.labels.0),
            ("pattern", self.pattern.as_ref().map_or("", Regex::as_str)),
            ("since", &time(self.since)),
            ("until", &time(self.until)),
            ("limit", &self.limit.to_string()),
            ("follow", &self.follow.to_string()),
        ];
        form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish()
    }

    pub(super) fn selects(&self, source: &Source) -> bool {
        let names = [
            (&self.namespace, &source.namespace),
            (&self.pod, &source.pod),
            (&self.container, &source.container),
            (&self.node, &source.node),
        ];
        names.iter().all(|(wanted, name)| wanted.is_empty() || wanted == name)
            && self.labels.1.matches_by(|key| source.labels.get(key).map(String::as_str))
    }
}

fn invalid(name: &str, value: &str, reason: &str) -> String {
    let quoted: String = value.chars().take(QUOTED_CHARS).collect();
    format!("invalid {name} {quoted:?}{}: {reason}", if quoted.len() < value.len() { "..." } else { "" })
}

/// Returns the number of nodes of a pattern, with each repetition and literal expanded.
fn count_nodes(tree: &Hir) -> usize {
    let children = tree.kind().subs().iter().map(count_nodes).fold(1, usize::saturating_add);
    match tree.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(range) => children.saturating_mul(range.max.unwrap_or(range.min).max(1) as usize),
        _ => children,
    }
}
