//! Filters of Gateway API that refer to no other object.

use super::spec;
use gateway::{
    config::{Cors, Filter, HeaderChanges, PathChange, Redirect},
    text::{Name, Value},
};

/// Headers that delimit messages. Changed ones would let a request hide another.
const FRAMING: [&str; 4] = ["connection", "content-length", "transfer-encoding", "upgrade"];

pub fn convert(filter: &spec::Filter) -> Result<Filter, String> {
    match filter.r#type.as_str() {
        "RequestHeaderModifier" => headers(&filter.request_header_modifier).map(Filter::RequestHeaders),
        "ResponseHeaderModifier" => headers(&filter.response_header_modifier).map(Filter::ResponseHeaders),
        "RequestRedirect" => redirect(&filter.request_redirect).map(Filter::Redirect),
        "URLRewrite" => Ok(Filter::Rewrite {
            host: filter.url_rewrite.hostname.as_deref().map(Value::new).transpose()?,
            path: filter.url_rewrite.path.as_ref().map(path_change).transpose()?,
        }),
        "CORS" => cors(&filter.cors).map(Filter::Cors),
        other => Err(format!("the filter type {other} is not supported")),
    }
}

/// Parses the name of a header that a rule may change.
pub fn changeable(name: &str) -> Result<Name, String> {
    let name = Name::new(name)?;
    if FRAMING.contains(&name.as_str()) {
        return Err(format!("the header {} cannot be changed", name.text()));
    }
    Ok(name)
}

fn headers(given: &spec::Headers) -> Result<HeaderChanges, String> {
    let pairs = |list: &[spec::Header]| -> Result<Vec<_>, String> {
        list.iter().map(|header| Ok((changeable(&header.name)?, Value::new(&header.value)?))).collect()
    };
    let remove = given.remove.iter().map(|name| changeable(name)).collect::<Result<_, _>>()?;
    Ok(HeaderChanges { set: pairs(&given.set)?, add: pairs(&given.add)?, remove })
}

fn redirect(given: &spec::Redirect) -> Result<Redirect, String> {
    if let Some(scheme) = given.scheme.as_deref().filter(|scheme| !matches!(*scheme, "http" | "https")) {
        return Err(format!("the scheme {scheme} is not supported"));
    }
    Ok(Redirect {
        scheme: given.scheme.clone(),
        host: given.hostname.clone(),
        port: given.port,
        path: given.path.as_ref().map(path_change).transpose()?,
        status: redirect_status(given.status_code.unwrap_or(302))?,
    })
}

pub fn redirect_status(status: u16) -> Result<u16, String> {
    let is_redirect = matches!(status, 301..=303 | 307 | 308);
    is_redirect.then_some(status).ok_or_else(|| format!("{status} is not the status of a redirect"))
}

fn path_change(given: &spec::PathChange) -> Result<PathChange, String> {
    match given.r#type.as_str() {
        "ReplaceFullPath" => absolute(&given.replace_full_path).map(PathChange::Full),
        "ReplacePrefixMatch" => absolute(&given.replace_prefix_match).map(PathChange::Prefix),
        other => Err(format!("the path modifier {other} is not supported")),
    }
}

/// Checks a path, and adds a missing leading slash.
pub fn absolute(path: &str) -> Result<String, String> {
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    path.parse::<http::uri::PathAndQuery>().map_err(|_| format!("{path:?} is not a valid path"))?;
    Ok(path)
}

pub fn cors(given: &spec::Cors) -> Result<Cors, String> {
    // Browsers omit default ports.
    let origin = |origin: &String| {
        let port = if origin.starts_with("https:") { ":443" } else { ":80" };
        origin.strip_suffix(port).unwrap_or(origin).to_ascii_lowercase()
    };
    let list = |items: &[String]| match items.iter().any(|item| item == "*") {
        true => Value::new("*"),
        false => Value::new(&items.join(", ")),
    };
    Ok(Cors {
        origins: given.allow_origins.iter().map(origin).collect(),
        methods: list(&given.allow_methods)?,
        headers: list(&given.allow_headers)?,
        exposed: list(&given.expose_headers)?,
        credentials: given.allow_credentials,
        max_age_seconds: given.max_age.unwrap_or(5),
    })
}
