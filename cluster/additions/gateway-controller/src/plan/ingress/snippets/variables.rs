//! The variables that the snippets of an Ingress define.

use super::syntax::{self, SnippetError};
use gateway::variables::{Variable, expand, substitute, template};
use std::collections::HashMap;

/// The variables with which ingress-nginx chooses backends and handles requests. A final `_` stands for any rest.
const RESERVED: [&str; 9] = [
    "proxy_",
    "pass_",
    "auth_cookie",
    "auth_path",
    "target",
    "limit_rate",
    "force_",
    "ssl_",
    "location_path",
];

/// The names in templates of the proxy, by those in snippets.
#[derive(Default)]
pub struct Variables(HashMap<String, String>);

impl Variables {
    /// Skips snippets with syntax errors: reading them reports those.
    pub fn defined_in<'a>(snippets: impl Iterator<Item = &'a str>) -> Self {
        let mut all = HashMap::new();
        for directives in snippets.flat_map(syntax::directives) {
            for directive in syntax::flattened(&directives) {
                let defined = match directive.words()[..] {
                    ["set", name, _] => Self::own(name).map(|own| (name, format!("own_{own}"))),
                    ["auth_request_set", name, source] => source
                        .strip_prefix("$upstream_http_")
                        .map(|header| (name, format!("authheader_{header}"))),
                    _ => None,
                };
                all.extend(
                    defined.map(|(name, known)| (name.trim_start_matches('$').to_ascii_lowercase(), known)),
                );
            }
        }
        Self(all)
    }

    /// Returns the name of a variable that `set` may change.
    pub fn own(word: &str) -> Option<String> {
        let name = word.strip_prefix('$')?.to_ascii_lowercase();
        let is_valid =
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let is_reserved =
            RESERVED.iter().any(|start| name == *start || (start.ends_with('_') && name.starts_with(start)));
        (is_valid && !is_reserved && Variable::named(&name).is_none()).then_some(name)
    }

    /// Translates and checks a template whose result can have several lines.
    pub fn text(&self, text: &str) -> Result<String, SnippetError> {
        let translated = substitute(text, |name, output| {
            let known = self.0.get(&name.to_ascii_lowercase());
            output.push_str(&format!("${{{}}}", known.map_or(name, String::as_str)));
            Ok(())
        })?;
        expand(&translated, |_, _| {})?;
        Ok(translated)
    }

    /// Like [`Self::text`], for the value of a header.
    pub fn value(&self, text: &str) -> Result<String, SnippetError> {
        Ok(template(&self.text(text)?)?)
    }
}
