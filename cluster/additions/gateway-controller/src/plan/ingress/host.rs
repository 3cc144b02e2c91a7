//! The entries of one host.

use super::{
    balancing::Canary,
    paths::{Path, Rank, Tier},
    prepared::Prepared,
    snippets::{Modifier, Snippet, SnippetLocation},
};
use crate::plan::builder::Builder;
use gateway::{
    config::{Backend, Entry, Filter, PathMatch, Rule, ValueMatch},
    text::{Name, quoted},
};
use std::{cmp::Reverse, collections::HashMap};

#[derive(Default)]
pub struct Host<'a, 'p> {
    routes: Vec<Route<'a, 'p>>,
    /// Indexes of `routes` by the keys of their paths.
    by_key: HashMap<(String, bool), usize>,
    /// The rule that runs the steps of its `server-snippet`, and the locations of that with their rules.
    pub preamble: Option<usize>,
    pub locations: Vec<(&'p SnippetLocation, usize)>,
    /// Entries that precede all paths.
    pub first: Vec<Entry>,
    /// Rules for requests that match no path: of a default backend, and of the oldest Ingress.
    pub default: Option<usize>,
    pub not_found: Option<usize>,
    /// The Ingress that passes TLS through, and its rule.
    pub passthrough: Option<(&'p Prepared<'a>, usize)>,
}

struct Route<'a, 'p> {
    owner: &'p Prepared<'a>,
    path: &'p Path<'a>,
    /// Rules by the header that selects them: those of a canary, then the path's own.
    rules: Vec<(Option<(Name, ValueMatch)>, usize)>,
    has_canary: bool,
}

impl<'a, 'p> Host<'a, 'p> {
    pub fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }

    pub fn has_root(&self) -> bool {
        self.root_namespace().is_some()
    }

    /// Returns the namespace of the path `/`, which matches all requests.
    pub fn root_namespace(&self) -> Option<&'a str> {
        self.by_key.get(&("/".to_owned(), false)).map(|index| self.routes[*index].owner.namespace())
    }

    /// Returns the Ingresses and their paths.
    pub fn paths(&self) -> impl Iterator<Item = (&'p Prepared<'a>, &'p Path<'a>)> {
        self.routes.iter().map(|route| (route.owner, route.path))
    }

    /// Returns why a path cannot be added.
    pub fn conflict(&self, owner: &Prepared<'_>, path: &Path<'_>) -> Option<String> {
        let twin = path.twin_key().filter(|_| !owner.settings.is_restricted);
        let index = [path.key()].into_iter().chain(twin).find_map(|key| self.by_key.get(&key))?;
        let first = self.routes[*index].owner.route().replacen('/', " ", 1);
        Some(format!("{first} has the same host and the path {}, and came first", quoted(path.text)))
    }

    pub fn add(&mut self, owner: &'p Prepared<'a>, path: &'p Path<'a>, rule: usize) {
        self.by_key.insert(path.key(), self.routes.len());
        self.routes.push(Route { owner, path, rules: vec![(None, rule)], has_canary: false });
    }

    /// Adds the backend of `canary` to the same path of another Ingress, whose annotations apply to both.
    pub fn add_canary(
        &mut self,
        builder: &mut Builder,
        (owner, shares): (&Prepared<'_>, &Canary),
        path: &Path<'_>,
        canary: Rule,
    ) -> Result<(), String> {
        let index = [path.key()].into_iter().chain(path.twin_key()).find_map(|key| self.by_key.get(&key));
        let main = index.map(|index| &mut self.routes[*index]);
        let main = main.filter(|main| !main.has_canary && main.owner.namespace() == owner.namespace());
        let missing = || {
            format!(
                "No Ingress of this namespace has the path {} of the canary, and no canary yet",
                quoted(path.text)
            )
        };
        let main = main.ok_or_else(missing)?;
        let is_shared = |own: &Snippet| main.owner.settings.snippets().any(|other| other.text == own.text);
        let is_lost = |own: &Snippet| own.restricts() && !is_shared(own);
        let settings = &owner.settings;
        if (settings.snippet.refuses_by_request() && is_lost(&settings.snippet))
            || settings.server_snippet.iter().any(is_lost)
        {
            return Err(
                "The canary gets no requests: only the snippets of the main Ingress can refuse requests"
                    .into(),
            );
        }
        let own = main.rules[0].1;
        let rule = builder.config.rules[own].clone();
        // The restrictions of the canary apply in addition, unless the main Ingress has the same.
        let text = |filter: &Filter| serde_json::to_string(filter).unwrap_or_default();
        let applied: Vec<_> = rule.filters.iter().map(text).collect();
        let is_additional = |filter: &Filter| {
            builder.config.filter(filter).is_restriction() && !applied.contains(&text(filter))
        };
        let filters = canary
            .filters
            .into_iter()
            .filter(|filter| owner.settings.is_restricted && is_additional(filter))
            .collect();
        let backend = Backend { filters, is_canary: true, ..canary.backends[0].clone() };
        let mut with_weight = |weight: u32| {
            let main = Backend { weight: shares.total - weight, ..rule.backends[0].clone() };
            builder.rule(Rule { backends: vec![main, Backend { weight, ..backend.clone() }], ..rule.clone() })
        };
        let only_canary = with_weight(shares.total);
        let shared = with_weight(shares.weight);
        let overrides = shares.overrides.iter().cloned();
        let overrides = overrides
            .map(|(name, value, to_canary)| (Some((name, value)), if to_canary { only_canary } else { own }));
        (main.rules, main.has_canary) = (overrides.chain([(None, shared)]).collect(), true);
        Ok(())
    }

    /// `default` is the rule for other requests if the host has no default backend.
    pub fn entries(&self, default: Option<usize>) -> Vec<Entry> {
        let default = self.default.or(default);
        let own_rules = Vec::from_iter(self.locations.iter().map(|(_, rule)| [(None, *rule)]));
        let locations = self.locations.iter().zip(&own_rules);
        let mut matches = Vec::from_iter(
            locations
                .map(|((location, _), rules)| ((self.rank(location), location.path.clone()), &rules[..])),
        );
        for route in &self.routes {
            let settings = &route.owner.settings;
            let is_plain = !settings.uses_regex
                && settings.rewrite.as_ref().is_none_or(|(target, _)| *target == route.path.text);
            let is_below_exact = is_plain && self.by_key.contains_key(&(route.path.key().0, true));
            matches.extend(
                route
                    .path
                    .matches(settings.is_restricted, is_below_exact)
                    .into_iter()
                    .map(|found| (found, &route.rules[..])),
            );
        }
        matches
            .retain(|((rank, _), _)| rank.0.0 != Tier::LastResort || (default.is_none() && !self.has_root()));
        matches.sort_by_key(|((rank, _), _)| *rank);
        let entries = matches.iter().flat_map(|((_, path), rules)| {
            let entry = |(header, rule): &(Option<_>, _)| Entry {
                headers: Vec::from_iter(header.clone()),
                ..entry(path.clone(), *rule)
            };
            rules.iter().map(entry)
        });
        let last = if self.has_root() { None } else { default.or(self.not_found) };
        let last = last.map(|rule| Entry { rule, ..Entry::default() });
        let preamble = self.preamble.map(|rule| Entry { rule, ..Entry::default() });
        preamble.into_iter().chain(self.first.iter().cloned()).chain(entries).chain(last).collect()
    }

    /// Ranks a location of the snippet as nginx does, except that no path of equal length and no expression hides a refusal.
    fn rank(&self, location: &SnippetLocation) -> Rank<'a> {
        let length = location.text.len();
        let has_regex = || self.routes.iter().any(|route| route.path.is_regex());
        let has_longer_prefix = || {
            let own = self.locations.iter().filter(|(other, _)| other.modifier == Modifier::Prefix);
            let paths =
                self.routes.iter().map(|route| route.path).filter(|path| !path.is_regex() && !path.is_exact);
            let mut all = own.map(|(other, _)| other.text.as_str()).chain(paths.map(|path| path.text));
            all.any(|text| text.len() > length && text.starts_with(&location.text))
        };
        Reverse(match location.modifier {
            Modifier::Exact => (Tier::Exact, length, "~", true),
            Modifier::Regex => (Tier::Expression, 0, "", false),
            Modifier::Preferred if !has_longer_prefix() => (Tier::Preferred, length, "", false),
            _ if location.body.restricts() && !location.is_closed => (Tier::Usual, length, "~", true),
            _ if has_regex() => (Tier::Usual, 0, "", false),
            _ => (Tier::Usual, length, "", false),
        })
    }
}

pub fn entry(path: PathMatch, rule: usize) -> Entry {
    Entry { path, rule, ..Entry::default() }
}
