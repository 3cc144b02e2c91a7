//! Converts a table to what proxies of release 0.2 can read. A restriction that they lack refuses its requests; any other
//! new feature is left out.

use super::{
    files::json_bytes,
    filters::{AuthRequest, Filter, PathChange},
    table::{Config, Entry, PathMatch, Settings, ValueMatch},
};
use crate::{
    pattern::{Pattern, literal_start},
    variables::substitute,
};

/// These proxies need a copy of a shared filter in each rule. Limit of all copies, in bytes.
const COPIED_BYTES: usize = 32 << 20;

/// Returns the routes whose requests are refused as a result.
pub fn downgrade(config: &mut Config) -> Vec<String> {
    let shared = std::mem::take(&mut config.shared_filters);
    let shared: Vec<_> = shared.into_iter().map(|filter| (json_bytes(&filter), filter)).collect();
    let mut copied = 0;
    let mut refused = Vec::new();
    for rule in &mut config.rules {
        let lists = rule.backends.iter_mut().map(|backend| &mut backend.filters).chain([&mut rule.filters]);
        for filters in lists {
            filters.retain_mut(|filter| {
                if let Filter::Shared(index) = *filter {
                    copied += shared[index].0;
                    *filter = if copied > COPIED_BYTES { filter.clone() } else { shared[index].1.clone() };
                }
                // Headers of requests may carry the identity of the client.
                let is_left_out = matches!(filter, Filter::Limit(_))
                    || matches!(filter, Filter::Headers(all) if all.request.is_empty());
                let needs_client =
                    matches!(filter, Filter::Sources { .. }) && !config.settings.trusted.is_empty();
                if !is_left_out && (needs_client || !convert(filter)) {
                    *filter = Filter::Refuse(503);
                    refused.push(rule.route.clone());
                }
                !is_left_out
            });
        }
        rule.backends.iter_mut().for_each(|backend| backend.is_canary = false);
        rule.retry.take_if(|retry| retry.only.is_some());
        (rule.hash_by, rule.default_backend, rule.error_codes) = (None, None, Vec::new());
    }
    for host in std::mem::take(&mut config.aliases).keys() {
        config.tables.iter_mut().for_each(|table| drop(table.remove(host)));
    }
    let mut tables = std::mem::take(&mut config.tables);
    for entries in tables.iter_mut().flat_map(|table| table.values_mut()) {
        entries.retain_mut(|entry| convert_path(entry, config));
    }
    config.upstreams.iter_mut().for_each(|upstream| upstream.external = None);
    (config.tables, config.settings, config.owners) = (tables, Settings::default(), [].into());
    refused.dedup();
    refused
}

/// Returns whether the old proxies have the filter, and rewrites its variables to their spelling.
fn convert(filter: &mut Filter) -> bool {
    match filter {
        Filter::Shared(_)
        | Filter::Headers(_)
        | Filter::BasicAuth(_)
        | Filter::ClientCertificate(_)
        | Filter::Any(_) => false,
        Filter::RedirectTo { url, .. } => convert_url(url),
        Filter::Rewrite { path: Some(PathChange::Template(path)), .. } => {
            path.split('$').skip(1).all(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        }
        Filter::Auth(auth) => match &mut auth.request {
            AuthRequest::Prefixed { .. } => true,
            AuthRequest::Fixed { target, sign_in, method, headers, .. } => {
                method.is_none()
                    && headers.is_empty()
                    && !target.contains('$')
                    && sign_in.as_mut().is_none_or(convert_url)
            }
        },
        _ => true,
    }
}

fn convert_url(url: &mut String) -> bool {
    let known = ["scheme", "host", "http_host", "request_uri", "escaped_request_uri"];
    let converted = substitute(url, |name, text| {
        text.extend(["$", known.into_iter().find(|known| *known == name).ok_or_else(String::new)?]);
        Ok(())
    });
    converted.map(|converted| *url = converted).is_ok()
}

/// Returns whether the entry stays.
fn convert_path(entry: &mut Entry, config: &mut Config) -> bool {
    let mut values =
        entry.headers.iter().map(|(_, value)| value).chain(entry.query.iter().map(|(_, value)| value));
    if values.any(|value| matches!(value, ValueMatch::Regex(pattern) if !pattern.suits_old_proxies())) {
        return false;
    }
    let location = match &entry.path {
        PathMatch::Location(location) => location,
        PathMatch::Regex(pattern) => return pattern.suits_old_proxies(),
        _ => return true,
    };
    let pattern = Pattern::new(&format!("(?i)^(?:{})", location.text())).ok();
    let pattern = pattern.filter(Pattern::suits_old_proxies).or_else(|| {
        let mut rule = config.rules[entry.rule].clone();
        if !rule.filters.iter().any(Filter::is_restriction) {
            return None;
        }
        (rule.filters, entry.rule) = (vec![Filter::Refuse(503)], config.rules.len());
        config.rules.push(rule);
        let start = literal_start(location.text());
        Pattern::new(&format!("(?i)^{}", &start[..start.len().min(256)])).ok()
    });
    pattern.map(|pattern| entry.path = PathMatch::Regex(pattern)).is_some()
}
