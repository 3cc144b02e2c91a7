//! Host names with wildcards.
//!
//! Tables use *keys*: `a.example.com` is exact, `.example.com` stands for `*.example.com`, the empty key for any host.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The API whose rules for host names apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Flavor {
    /// A wildcard covers any number of labels. Requests without a matching rule continue at less specific hosts.
    #[default]
    Gateway,
    /// A wildcard covers one label. Only the most specific host applies.
    Ingress,
}

/// Returns the key of a host name of the API.
pub fn key(hostname: &str) -> &str {
    hostname.strip_prefix('*').unwrap_or(hostname)
}

/// Returns the host name of a key, for messages.
pub fn name(key: &str) -> String {
    format!("{}{key}", if key.is_empty() || key.starts_with('.') { "*" } else { "" })
}

/// Returns the key of the wildcard that covers a host by one label.
pub fn wildcard(host: &str) -> &str {
    host.find('.').map_or(host, |start| &host[start..])
}

/// Returns the keys and values that apply to a host, the most specific first.
pub fn lookup<'a, T>(
    table: &'a BTreeMap<String, T>,
    host: &str,
    flavor: Flavor,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    let limit = if flavor == Flavor::Ingress { 1 } else { usize::MAX };
    let wildcards = host.match_indices('.').take(limit).map(|(start, _)| &host[start..]);
    let any = (!host.is_empty()).then_some("");
    [host].into_iter().chain(wildcards).chain(any).filter_map(|key| table.get_key_value(key)).take(limit)
}

/// Returns the key of the hosts that both keys cover.
pub fn intersection<'a>(a: &'a str, b: &'a str) -> Option<&'a str> {
    let covers = |wide: &str, narrow: &str| {
        wide == narrow || wide.is_empty() || (wide.starts_with('.') && narrow.ends_with(wide))
    };
    if covers(a, b) { Some(b) } else { covers(b, a).then_some(a) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_host_comes_first() {
        let table = ["a.b.c", ".b.c", ".c", ""].map(|key| (key.to_owned(), key)).into();
        let rows: [(_, _, &[&str]); 6] = [
            ("a.b.c", Flavor::Gateway, &["a.b.c", ".b.c", ".c", ""]),
            ("x.y.b.c", Flavor::Gateway, &[".b.c", ".c", ""]),
            ("c", Flavor::Gateway, &[""]),
            ("a.b.c", Flavor::Ingress, &["a.b.c"]),
            ("x.b.c", Flavor::Ingress, &[".b.c"]),
            ("x.y.b.c", Flavor::Ingress, &[""]),
        ];
        for (host, flavor, expected) in rows {
            assert_eq!(
                lookup(&table, host, flavor).map(|(key, _)| key).collect::<Vec<_>>(),
                expected,
                "{host}"
            );
        }
    }

    #[test]
    fn the_intersection_is_the_narrower_key() {
        for (a, b, expected) in [
            ("", "a.c", Some("a.c")),
            (".c", "a.b.c", Some("a.b.c")),
            (".b.c", ".c", Some(".b.c")),
            (".b.c", "b.c", None),
            ("b.c", "ab.c", None),
        ] {
            assert_eq!((intersection(a, b), intersection(b, a)), (expected, expected), "{a} {b}");
        }
    }
}
