//! Adapts the redirects and cookies of a backend: `proxy_redirect`, `proxy_cookie_path` and `proxy_cookie_domain` of nginx.

use crate::proxy::{context::Context, exchange::Outgoing};
use crate::{
    config::{Original, Place, Replacement},
    pattern::Meter,
    variables::substitute,
};
use http::{HeaderMap, HeaderValue, header};

/// Each attempt counts as this many bytes of the request's limit for templates.
const ATTEMPT_BYTES: usize = 64;

pub fn apply(context: &Context<'_>, request: &Outgoing, all: &[Replacement], headers: &mut HeaderMap) {
    let mut meter = Meter::default();
    let mut replace = |place, text: &str| {
        let allowed = all.iter().take_while(|_| context.expansions.charge(ATTEMPT_BYTES));
        let mut of_place = allowed.filter(|replacement| replacement.place == place);
        of_place.find_map(|replacement| replaced(context, request, replacement, text, &mut meter))
    };
    for (name, value) in headers.iter_mut() {
        let Ok(text) = str::from_utf8(value.as_bytes()) else { continue };
        let changed = match *name {
            header::LOCATION => replace(Place::Redirect, text),
            header::REFRESH => text.to_ascii_lowercase().find("url=").and_then(|start| {
                let (before, url) = text.split_at(start + "url=".len());
                Some(format!("{before}{}", replace(Place::Redirect, url)?))
            }),
            header::SET_COOKIE => cookie(text, &mut replace),
            _ => None,
        };
        if let Some(Ok(changed)) = changed.map(HeaderValue::try_from) {
            *value = changed;
        }
    }
}

fn cookie(text: &str, replace: &mut impl FnMut(Place, &str) -> Option<String>) -> Option<String> {
    let mut parts = Vec::from_iter(text.split(';').map(|part| part.trim().to_owned()));
    let mut is_changed = false;
    for attribute in parts.iter_mut().skip(1) {
        let Some((name, value)) = attribute.split_once('=') else { continue };
        let changed = match &*name.trim().to_ascii_lowercase() {
            "path" => replace(Place::CookiePath, value.trim()),
            "domain" => replace(Place::CookieDomain, value.trim()),
            _ => None,
        };
        if let Some(changed) = changed {
            (*attribute, is_changed) = (format!("{name}={changed}"), true);
        }
    }
    is_changed.then(|| parts.join("; "))
}

fn replaced(
    context: &Context<'_>,
    request: &Outgoing,
    replacement: &Replacement,
    text: &str,
    meter: &mut Meter,
) -> Option<String> {
    let new = || context.expand(&replacement.new, request);
    match &replacement.original {
        Original::Text(template) if replacement.place == Place::CookieDomain => {
            let name = text.trim_start_matches('.');
            let is_same =
                context.expand(template, request)?.trim_start_matches('.').eq_ignore_ascii_case(name);
            is_same.then(|| {
                Some(format!("{}{}", &text[..text.len() - name.len()], new()?.trim_start_matches('.')))
            })?
        }
        Original::Text(template) => {
            let rest = text.strip_prefix(&context.expand(template, request)?)?;
            Some(new()? + rest)
        }
        Original::Pattern(pattern) => {
            pattern.is_match(text.as_bytes(), meter).ok()?.then_some(())?;
            let groups = pattern.groups(text.as_bytes());
            let expanded = substitute(&replacement.new, |name, output| {
                match name.parse::<usize>().ok().and_then(|index| groups.get(index)) {
                    Some(range) => output.extend(range.clone().and_then(|range| text.get(range))),
                    None => output.extend(context.expand(&format!("${{{name}}}"), request)),
                }
                Ok(())
            });
            context
                .expansions
                .charge(expanded.as_ref().map_or(usize::from(u16::MAX), String::len))
                .then_some(expanded.ok()?)
        }
    }
}
