//! The variables of nginx that annotations may contain.

use crate::text::quoted;

const TEMPLATE_BYTES: usize = 4096;
const EXPANDED_BYTES: usize = 64 << 10;

#[derive(Clone, Copy)]
pub enum Variable<'a> {
    Scheme,
    /// Without the port.
    Host,
    /// As the client sent it.
    Authority,
    Port,
    Method,
    /// Path and query.
    Target,
    EscapedTarget,
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    Client,
    Namespace,
    Ingress,
    Service,
    ServicePort,
    /// A group of the path's regular expression.
    Group(usize),
    /// Of the request, with `_` for `-`.
    Header(&'a str),
    /// Of the authorization server's response, with `_` for `-`.
    AuthHeader(&'a str),
    Cookie(&'a str),
    Parameter(&'a str),
}

impl<'a> Variable<'a> {
    fn named(name: &'a str) -> Option<Self> {
        Some(match name {
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "host" | "server_name" => Self::Host,
            "http_host" | "best_http_host" => Self::Authority,
            "server_port" | "pass_port" => Self::Port,
            "request_method" => Self::Method,
            "request_uri" => Self::Target,
            "escaped_request_uri" => Self::EscapedTarget,
            "uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "is_args" => Self::QueryMark,
            "remote_addr" | "binary_remote_addr" => Self::Client,
            "namespace" => Self::Namespace,
            "ingress_name" => Self::Ingress,
            "service_name" => Self::Service,
            "service_port" => Self::ServicePort,
            "proxy_add_x_forwarded_for" => Self::Header("x_forwarded_for"),
            "req_id" | "request_id" => Self::Header("x_request_id"),
            _ => match name.split_once('_') {
                Some(("http", rest)) => Self::Header(rest),
                Some(("authheader", rest)) => Self::AuthHeader(rest),
                Some(("cookie", rest)) => Self::Cookie(rest),
                Some(("arg", rest)) => Self::Parameter(rest),
                _ => Self::Group(name.parse().ok().filter(|group| *group < 10)?),
            },
        })
    }
}

/// Replaces each `$NAME` and `${NAME}` by what `append` adds to the text so far.
pub fn substitute<'t>(
    template: &'t str,
    mut append: impl FnMut(&'t str, &mut String) -> Result<(), String>,
) -> Result<String, String> {
    let mut parts = template.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = match part.starts_with(|c: char| c.is_ascii_digit()) {
            true => 1,
            false => part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len()),
        };
        let braced = part.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let (name, rest) = braced.unwrap_or(part.split_at(end));
        append(name, &mut text)?;
        text.push_str(rest);
        if text.len() > EXPANDED_BYTES {
            return Err(format!("with its variables it exceeds the limit of {EXPANDED_BYTES} bytes"));
        }
    }
    Ok(text)
}

/// Like [`substitute`], but fails at an unknown variable.
pub fn expand(template: &str, mut append: impl FnMut(Variable<'_>, &mut String)) -> Result<String, String> {
    substitute(template, |name, text| {
        let variable = Variable::named(name);
        append(variable.ok_or_else(|| format!("the variable {} is not supported", quoted(name)))?, text);
        Ok(())
    })
}

/// Checks a template whose result is the value of a header.
pub fn template(text: &str) -> Result<String, String> {
    if text.len() > TEMPLATE_BYTES {
        return Err(format!("it has {} bytes, the limit is {TEMPLATE_BYTES}", text.len()));
    }
    crate::text::Value::new(&expand(text, |_, _| {})?).map(|_| text.to_owned())
}
