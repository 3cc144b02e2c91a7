//! The variables of nginx that annotations may contain.

use crate::text::quoted;

const TEMPLATE_BYTES: usize = 4096;
const EXPANDED_BYTES: usize = 64 << 10;

#[derive(Clone, Copy)]
pub enum Variable<'a> {
    Scheme,
    /// Without the port.
    Host,
    /// The host or, for an alias, the host whose paths it has.
    ServerName,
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
    /// Set by a script.
    Own(&'a str),
    /// The user name of basic authentication.
    User,
    /// Seconds since 1970, with milliseconds.
    Time,
    /// `on` for HTTPS.
    Https,
    Dollar,
    /// The client's address, or the addresses that a trusted proxy has listed.
    ForwardedFor,
    /// Of the client's certificate: the result of its verification, its subject, its issuer, or itself.
    Certificate(usize),
}

impl<'a> Variable<'a> {
    pub fn named(name: &'a str) -> Option<Self> {
        Some(match name {
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "host" => Self::Host,
            "server_name" => Self::ServerName,
            "http_host" | "best_http_host" => Self::Authority,
            "server_port" | "pass_port" => Self::Port,
            "request_method" => Self::Method,
            "request_uri" => Self::Target,
            "escaped_request_uri" => Self::EscapedTarget,
            "uri" | "document_uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "is_args" => Self::QueryMark,
            "remote_addr" | "binary_remote_addr" | "the_real_ip" => Self::Client,
            "namespace" => Self::Namespace,
            "ingress_name" => Self::Ingress,
            "service_name" => Self::Service,
            "service_port" => Self::ServicePort,
            "proxy_add_x_forwarded_for" => Self::ForwardedFor,
            "content_type" | "content_length" => Self::Header(name),
            "remote_user" => Self::User,
            "msec" => Self::Time,
            "https" => Self::Https,
            "literal_dollar" => Self::Dollar,
            "ssl_client_verify" => Self::Certificate(0),
            "ssl_client_s_dn" => Self::Certificate(1),
            "ssl_client_i_dn" => Self::Certificate(2),
            "ssl_client_escaped_cert" => Self::Certificate(3),
            "req_id" | "request_id" => Self::Header("x_request_id"),
            _ => match name.split_once('_') {
                Some(("http", rest)) => Self::Header(rest),
                Some(("authheader", rest)) => Self::AuthHeader(rest),
                Some(("own", rest)) => Self::Own(rest),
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
