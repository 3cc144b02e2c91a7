//! Matches of HTTPRoutes and GRPCRoutes, and their precedence.

use super::{budget::Patterns, spec};
use gateway::{
    config::{Entry, PathMatch, ValueMatch},
    path,
    pattern::Pattern,
    text::Name,
};
use serde_json::Value;
use std::cmp::Reverse;

/// Returns the entries of a rule, without its index.
pub fn entries(rule: &spec::Rule, patterns: &mut Patterns) -> Result<Vec<Entry>, String> {
    if rule.matches.is_empty() {
        return Ok(vec![Entry::default()]);
    }
    rule.matches.iter().map(|given| entry(given, patterns)).collect()
}

/// Sorts the entries of one host. Equal ones keep their order: that of the age of the routes, then of their rules.
pub fn sort(entries: &mut [Entry]) {
    entries.sort_by_key(|entry| {
        let path = match &entry.path {
            PathMatch::Exact(path) => (2, path.len()),
            PathMatch::Regex(pattern) => (1, pattern.text().len()),
            PathMatch::Location(location) => (1, location.text().len()),
            PathMatch::Prefix(path) | PathMatch::StartsWith(path) => (0, path.len()),
        };
        Reverse((path, entry.method.is_some(), entry.headers.len(), entry.query.len()))
    });
}

fn entry(given: &spec::Match, patterns: &mut Patterns) -> Result<Entry, String> {
    let mut entry = Entry { method: given.method.as_str().map(str::to_owned), ..Entry::default() };
    if let Some(path) = &given.path {
        entry.path = http_path(path, patterns)?;
    } else if given.method.is_object() {
        entry.path = grpc_path(&given.method, patterns)?;
    }
    // Of several matches for one name, only the first counts.
    for header in &given.headers {
        let name = Name::new(&header.name)?;
        if !entry.headers.iter().any(|(known, _)| **known == *name) {
            entry.headers.push((name, value(header, patterns)?));
        }
    }
    for parameter in &given.query_params {
        if !entry.query.iter().any(|(known, _)| *known == parameter.name) {
            entry.query.push((parameter.name.clone(), value(parameter, patterns)?));
        }
    }
    Ok(entry)
}

fn http_path(given: &spec::PathMatch, patterns: &mut Patterns) -> Result<PathMatch, String> {
    let value = given.value.as_deref().unwrap_or("/");
    match given.r#type.as_deref().unwrap_or("PathPrefix") {
        "Exact" => Ok(PathMatch::Exact(path::of_rule(value)?)),
        "PathPrefix" => Ok(PathMatch::Prefix(path::of_rule(value)?.trim_end_matches('/').to_owned())),
        "RegularExpression" => Ok(PathMatch::Regex(patterns.add(|| Pattern::whole(value))?)),
        other => Err(format!("the path type {other} is not supported")),
    }
}

fn grpc_path(given: &Value, patterns: &mut Patterns) -> Result<PathMatch, String> {
    let [service, method] =
        ["service", "method"].map(|field| given[field].as_str().filter(|text| !text.is_empty()));
    let mut pattern = |service: &str, method: &str| {
        // Each alone first: unbalanced parentheses would escape from their groups.
        patterns.add(|| Pattern::new(service)).and(patterns.add(|| Pattern::new(method)))?;
        Ok(PathMatch::Regex(patterns.add(|| Pattern::whole(&format!("/(?:{service})/(?:{method})")))?))
    };
    match (given["type"].as_str().unwrap_or("Exact"), service, method) {
        ("Exact", Some(service), Some(method)) => Ok(PathMatch::Exact(format!("/{service}/{method}"))),
        ("Exact", Some(service), None) => Ok(PathMatch::Prefix(format!("/{service}"))),
        ("Exact", None, Some(method)) => pattern("[^/]+", &regex::escape(method)),
        ("Exact", None, None) => Ok(PathMatch::default()),
        ("RegularExpression", ..) => pattern(service.unwrap_or("[^/]+"), method.unwrap_or("[^/]+")),
        (other, ..) => Err(format!("the method type {other} is not supported")),
    }
}

fn value(given: &spec::ValueMatch, patterns: &mut Patterns) -> Result<ValueMatch, String> {
    match given.r#type.as_deref().unwrap_or("Exact") {
        "Exact" => Ok(ValueMatch::Exact(given.value.clone())),
        "RegularExpression" => Ok(ValueMatch::Regex(patterns.add(|| Pattern::whole(&given.value))?)),
        other => Err(format!("the match type {other} is not supported")),
    }
}
