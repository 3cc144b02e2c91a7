//! Snippets of nginx configuration that only set headers.

use super::annotations::Values;
use crate::plan::filters::changeable;
use gateway::{
    config::HeaderTemplates,
    text::{Name, quoted},
    variables::{substitute, template},
};
use regex::Regex;
use std::{collections::HashMap, sync::LazyLock};

/// Most headers of one annotation.
pub const HEADERS: usize = 100;
/// Directives, and headers of `proxy_set_header`, whose effect the proxy has anyway or does not need.
const NEEDLESS: &str = "proxy_http_version proxy_buffering proxy_request_buffering proxy_buffer_size proxy_buffers \
    proxy_busy_buffers_size proxy_cache_bypass proxy_pass_header";
const NEEDLESS_HEADERS: [&str; 3] = ["upgrade", "connection", "content-length"];

/// oauth2-proxy's Lua for cookies in several parts. The proxy passes on all cookies of the authorization server.
static SPLIT_COOKIES: LazyLock<Regex> = LazyLock::new(|| {
    let step = r#"\s*if ngx\.var\.\w+ ~= "" then\s+ngx\.header\["Set-Cookie"\] = [^\n]*\s+end"#;
    Regex::new(&format!(r"(?-u)access_by_lua_block\s*\{{(?:{})+\s*\}}", step.replace(r"[^\n]", "[ -~]")))
        .expect("a valid pattern")
});

pub fn parse(text: &str) -> Result<HeaderTemplates, String> {
    let mut headers = HeaderTemplates::default();
    let mut variables = HashMap::new();
    let directives = directives(&SPLIT_COOKIES.replace_all(text, ""))?;
    for words in &directives {
        if let [directive, name, source] = &words[..]
            && directive == "auth_request_set"
        {
            let header =
                source.strip_prefix("$upstream_http_").map(|header| format!("${{authheader_{header}}}"));
            variables.extend(header.map(|header| (name.trim_start_matches('$'), header)));
        }
    }
    let header = |name: &str, value: &str| {
        let value = substitute(value.trim(), |name, text| {
            text.push_str(&variables.get(name).cloned().unwrap_or_else(|| format!("${{{name}}}")));
            Ok(())
        })?;
        // A `*` would be a wildcard.
        let name = changeable(name.trim())
            .and_then(|parsed| Name::new(&name.trim().replace('*', " ")).and(Ok(parsed)))?;
        Ok::<_, String>((name, template(&value)?))
    };
    let lines = |lines: &[&str]| -> Result<Vec<_>, String> {
        lines
            .iter()
            .map(|line| line.split_once(':').unwrap_or((line, "")))
            .map(|(n, v)| header(n, v))
            .collect()
    };
    for words in &directives {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        match words[..] {
            [_, option, ..] if option.starts_with('-') => {
                return Err(format!("the option {} is not supported", quoted(option)));
            }
            ["proxy_set_header", name, _] if NEEDLESS_HEADERS.contains(&&*name.to_ascii_lowercase()) => {}
            ["proxy_set_header", name, value] => headers.request.push(header(name, value)?),
            ["more_set_input_headers" | "more_clear_input_headers", ref all @ ..] => {
                headers.request.extend(lines(all)?)
            }
            ["more_set_headers" | "more_clear_headers" | "proxy_hide_header", ref all @ ..] => {
                headers.response.extend(lines(all)?);
            }
            ["add_header", name, value] | ["add_header", name, value, "always"] => {
                headers.added_to_response.push(header(name, value)?);
            }
            ["auth_request_set", _, _] | [] => {}
            [directive, ..] if NEEDLESS.split_whitespace().any(|known| known == directive) => {}
            [directive, ..] => {
                return Err(format!(
                    "only directives that set headers are supported, not {}",
                    quoted(directive)
                ));
            }
        }
        within_limit(headers.request.len() + headers.response.len() + headers.added_to_response.len())?;
    }
    Ok(headers)
}

/// Reads a ConfigMap of headers.
pub fn from_values(values: &Values) -> Result<Vec<(Name, String)>, String> {
    within_limit(values.len())?;
    values.iter().map(|(name, value)| Ok((changeable(name)?, template(value.trim())?))).collect()
}

pub fn within_limit(headers: usize) -> Result<(), String> {
    if headers > HEADERS { Err(format!("it has more headers than the limit of {HEADERS}")) } else { Ok(()) }
}

/// Splits nginx's syntax into directives, and those into words.
fn directives(text: &str) -> Result<Vec<Vec<String>>, String> {
    let mut all = Vec::new();
    let mut words = Vec::new();
    let mut characters = text.chars().peekable();
    while let Some(first) = characters.next() {
        match first {
            ';' => all.push(std::mem::take(&mut words)),
            '#' => _ = characters.find(|c| *c == '\n'),
            '"' | '\'' => {
                let mut word = String::new();
                loop {
                    match characters.next().ok_or("a quote is not closed")? {
                        '\\' => {
                            word.push(characters.next_if(|c| ['"', '\'', '\\'].contains(c)).unwrap_or('\\'))
                        }
                        c if c == first => break,
                        c => word.push(c),
                    }
                }
                words.push(word);
            }
            _ if first.is_whitespace() => {}
            _ => {
                let rest = std::iter::from_fn(|| characters.next_if(|c| !c.is_whitespace() && *c != ';'));
                words.push([first].into_iter().chain(rest).collect());
            }
        }
    }
    all.push(words);
    Ok(all)
}
