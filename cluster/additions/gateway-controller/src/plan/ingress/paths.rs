//! Path matching and precedence within a host.
//!
//! Without regular expressions, an exact path wins, then the longest. If one Ingress of a host uses them, all paths of the
//! host are expressions for the beginning of the path, whatever their type, and the longest text is tried first.

use crate::plan::budget::Patterns;
use gateway::{
    config::PathMatch,
    path,
    pattern::{Location, is_literal, literal_start},
};
use k8s_openapi::api::networking::v1::HTTPIngressPath;
use std::cmp::Reverse;

#[derive(Clone)]
pub struct Path<'a> {
    /// As it is written.
    pub text: &'a str,
    pub is_exact: bool,
    is_implementation_specific: bool,
    form: Form,
    /// Why it has no meaning here. It then matches at least the requests that it may stand for.
    pub error: Option<String>,
}

#[derive(Clone)]
enum Form {
    /// In the comparable form.
    Plain(String),
    Regex(Location),
}

/// Entries are tried in the order of their ranks.
pub type Rank<'a> = Reverse<(Tier, usize, &'a str, bool)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// Only for requests that would otherwise get 404.
    LastResort,
    Usual,
    /// The regular expressions of a snippet, and its prefixes that go before them.
    Expression,
    Preferred,
    Exact,
}

pub fn text(given: &HTTPIngressPath) -> &str {
    given.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/")
}

/// Returns a match for all requests that a path may stand for, whether it is an expression or not.
pub fn all_below(text: &str) -> Location {
    Location::new(literal_start(text)).expect("plain characters are a valid location")
}

impl<'a> Path<'a> {
    pub fn new(given: &'a HTTPIngressPath, is_regex: bool, patterns: &mut Patterns) -> Self {
        let text = text(given);
        let is_exact = given.path_type == "Exact";
        let form = match (is_regex && !(is_exact && text == "/"), is_literal(text)) {
            (false, _) => path::of_rule(text).map(Form::Plain),
            (true, true) => Location::new(text).map(Form::Regex),
            (true, false) => patterns.add(|| Location::new(text)).map(Form::Regex),
        };
        let error = form.as_ref().err().cloned();
        let is_implementation_specific = !is_exact && given.path_type != "Prefix";
        Self {
            text,
            is_exact,
            is_implementation_specific,
            form: form.unwrap_or_else(|_| Form::Regex(all_below(text))),
            error,
        }
    }

    pub fn is_regex(&self) -> bool {
        matches!(self.form, Form::Regex(_))
    }

    /// Returns what makes it the same path as another.
    pub fn key(&self) -> (String, bool) {
        (if let Form::Plain(normal) = &self.form { normal } else { self.text }.to_owned(), self.is_exact)
    }

    /// Returns the key with or without a final slash, if that has the same meaning in Kubernetes.
    pub fn twin_key(&self) -> Option<(String, bool)> {
        let Form::Plain(normal) = &self.form else { return None };
        let twin = normal.strip_suffix('/').map_or_else(|| format!("{normal}/"), str::to_owned);
        (!self.is_exact && !self.is_implementation_specific).then_some((twin, false))
    }

    /// Returns the default path of its cookies.
    pub fn cookie_path(&self) -> &str {
        match &self.form {
            Form::Plain(normal) if normal.len() > 1 && !normal.contains(';') => {
                if self.is_exact {
                    normal
                } else {
                    normal.trim_end_matches('/')
                }
            }
            _ => "/",
        }
    }

    /// `is_below_exact`: the host also has it as an exact path, and its own Ingress uses no expressions.
    pub fn matches(&self, is_restricted: bool, is_below_exact: bool) -> Vec<(Rank<'a>, PathMatch)> {
        let rank = |tier, text: &str, is_first| Reverse((tier, text.len(), "", is_first));
        let normal = match &self.form {
            Form::Plain(normal) => normal,
            Form::Regex(location) => {
                let is_narrowed =
                    is_below_exact && !self.is_exact && is_literal(self.text) && !self.text.ends_with('/');
                let narrowed = is_narrowed.then(|| Location::new(&format!("{}/", self.text)).ok()).flatten();
                let rank = Reverse((Tier::Usual, self.text.len(), self.text, is_restricted && is_narrowed));
                return vec![(rank, PathMatch::Location(narrowed.unwrap_or_else(|| location.clone())))];
            }
        };
        let trimmed = normal.trim_end_matches('/');
        // nginx redirects `/a` to a location `/a/`.
        let without_slash = (rank(Tier::Usual, trimmed, false), PathMatch::Exact(trimmed.to_owned()));
        let starts = |tier| (rank(tier, normal, true), PathMatch::StartsWith(normal.clone()));
        let prefix = (rank(Tier::Usual, trimmed, true), PathMatch::Prefix(trimmed.to_owned()));
        let exact = |tier| (Reverse((tier, normal.len(), "~", true)), PathMatch::Exact(normal.clone()));
        match (self.is_exact, trimmed.len() < normal.len()) {
            // Below expressions such as `/(.*)`, if there are any.
            (true, true) if trimmed.is_empty() => vec![exact(Tier::Usual)],
            (true, true) if is_restricted => vec![exact(Tier::Exact), without_slash],
            (true, _) => vec![exact(Tier::Exact)],
            (false, true) if trimmed.is_empty() => vec![prefix],
            (false, true) => vec![starts(Tier::Usual), without_slash],
            // Also `/admin.php` for `/admin`, if that keeps a restriction or takes nothing from another path.
            _ if self.is_implementation_specific && is_restricted => vec![starts(Tier::Usual)],
            _ if self.is_implementation_specific => vec![prefix, starts(Tier::LastResort)],
            _ => vec![prefix],
        }
    }
}
