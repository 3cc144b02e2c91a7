//! The directive `rewrite`, for names. Answers always get the name of the query back.

use regex::Regex;

use crate::names::{self, Domain};
use crate::syntax::{Directive, Problem};

const USAGE: &str =
    "rewrite [stop|continue] name [exact|prefix|suffix|substring|regex] FROM TO [answer auto]";

/// A rule that replaces the name of a query.
#[derive(Clone, Debug)]
pub struct Rewrite {
    from: Pattern,
    to: String,
    /// Later rules apply to the result.
    pub continues: bool,
}

#[derive(Clone, Debug)]
enum Pattern {
    Exact(Domain),
    Prefix(String),
    Suffix(Domain),
    Substring(String),
    Regex(Regex),
}

impl Rewrite {
    pub fn parse(line: &Directive) -> Result<Rewrite, Problem> {
        let words: Vec<&str> =
            line.words().into_iter().chain(line.block.iter().flat_map(Directive::words)).collect();
        let (continues, rule) = match &words[1..] {
            ["continue", rule @ ..] => (true, rule),
            ["stop", rule @ ..] | rule => (false, rule),
        };
        let (kind, from, to, mut answers) = match rule {
            ["name", kind @ ("exact" | "prefix" | "suffix" | "substring" | "regex"), from, to, rest @ ..] => {
                (*kind, *from, *to, rest)
            }
            ["name", from, to, rest @ ..] => ("exact", *from, *to, rest),
            _ => return Err(line.expected(USAGE)),
        };
        while !answers.is_empty() {
            answers = match answers {
                ["answer", "auto", rest @ ..] | ["answer", "name", _, _, rest @ ..] => rest,
                _ => return Err(line.expected(USAGE)),
            };
        }
        let (from, to) = match kind {
            "exact" => (Pattern::Exact(names::name(line, from)?), names::name(line, to)?.to_string()),
            "prefix" => (Pattern::Prefix(from.to_ascii_lowercase()), to.to_owned()),
            "suffix" => (Pattern::Suffix(Domain::new(from)), to.to_owned()),
            "substring" => (Pattern::Substring(from.to_ascii_lowercase()), to.to_owned()),
            _ => (Pattern::Regex(line.pattern(from)?), to.to_owned()),
        };
        Ok(Rewrite { from, to, continues })
    }

    /// Returns the new name; `None` if the rule does not match.
    pub fn apply(&self, name: &Domain) -> Option<Domain> {
        let text = name.as_str();
        let to = &self.to;
        let new = match &self.from {
            Pattern::Exact(from) => (from == name).then(|| to.clone())?,
            Pattern::Prefix(from) => format!("{to}{}", text.strip_prefix(from)?),
            Pattern::Suffix(from) => format!("{}{to}", text.strip_suffix(from.as_str())?),
            Pattern::Substring(from) => text.contains(from).then(|| text.replace(from, to))?,
            Pattern::Regex(from) => {
                let groups = from.captures(text)?;
                groups.iter().enumerate().fold(to.clone(), |new, (index, group)| {
                    new.replace(&format!("{{{index}}}"), group.map_or("", |group| group.as_str()))
                })
            }
        };
        // Longer than any valid name: further rules must not multiply it.
        Some(Domain::new(&new[..new.floor_char_boundary(300)]))
    }
}
