//! The directives of nginx's rewrite module.

use super::{
    syntax::{Directive, SnippetError},
    variables::Variables,
};
use crate::plan::budget::Patterns;
use gateway::{
    config::{Condition, RewriteEnd, Step, Test},
    pattern::Location,
};

const ENCODED_IN_TARGET: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b' ');

pub struct Steps<'a> {
    pub variables: &'a Variables,
    pub patterns: Patterns,
}

/// Encodes the bytes of a rewrite's replacement that a request line cannot contain.
pub fn encode_target(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, ENCODED_IN_TARGET).to_string()
}

/// Returns whether nginx takes a replacement for a redirect.
pub fn is_url(text: &str) -> bool {
    ["http://", "https://", "$scheme"].iter().any(|start| text.starts_with(start))
}

pub fn refusal(status: u16) -> Step {
    Step::Return { status, text: None, media_type: None }
}

impl Steps<'_> {
    pub fn pattern(&mut self, text: &str, ignores_case: bool) -> Result<Location, SnippetError> {
        Ok(self.patterns.add(|| Location::anywhere(text, ignores_case))?)
    }

    /// Reads `return`, `rewrite`, `set` or `break`. `media_type` is the `default_type` of its scope.
    pub fn step(&mut self, directive: &Directive, media_type: Option<&str>) -> Result<Step, SnippetError> {
        let variables = self.variables;
        let media_type = media_type.map(str::to_owned);
        let status = |code: &str| {
            code.parse().ok().filter(|code| (200..600).contains(code)).ok_or_else(|| directive.unsupported())
        };
        Ok(match directive.words()[..] {
            ["return", url] if is_url(url) => {
                Step::Return { status: 302, text: Some(variables.text(url)?), media_type }
            }
            ["return", code] | ["return", code, ""] => {
                Step::Return { status: status(code)?, text: None, media_type }
            }
            ["return", code, text] => {
                Step::Return { status: status(code)?, text: Some(variables.text(text)?), media_type }
            }
            ["rewrite", pattern, replacement, ref flag @ ..] => {
                let end = match flag {
                    ["permanent"] => RewriteEnd::Redirect(301),
                    ["redirect"] => RewriteEnd::Redirect(302),
                    [] | ["last" | "break"] if is_url(replacement) => RewriteEnd::Redirect(302),
                    [] => RewriteEnd::Continue,
                    ["last"] => RewriteEnd::Last,
                    ["break"] => RewriteEnd::Break,
                    _ => return Err(directive.unsupported()),
                };
                let replacement = encode_target(replacement);
                Step::Rewrite {
                    pattern: self.pattern(pattern, false)?,
                    replacement: variables.value(&replacement)?,
                    end,
                }
            }
            ["set", name, value] => Step::Set {
                name: Variables::own(name).ok_or_else(|| directive.unsupported())?,
                value: variables.text(value)?,
            },
            ["break"] => Step::Break,
            _ => return Err(directive.unsupported()),
        })
    }

    /// Reads the condition of `if`.
    pub fn condition(&mut self, directive: &Directive) -> Result<Condition, SnippetError> {
        let words = without_parentheses(&directive.words()[1..]).ok_or_else(|| directive.unsupported())?;
        let (subject, test, is_negated) = match words[..] {
            [subject] => (subject, Test::IsSet, false),
            [subject, operator @ ("=" | "!="), value] => {
                (subject, Test::Equals(self.variables.text(value)?), operator == "!=")
            }
            [subject, operator @ ("~" | "~*" | "!~" | "!~*"), pattern] => (
                subject,
                Test::Matches(self.pattern(pattern, operator.ends_with('*'))?),
                operator.starts_with('!'),
            ),
            _ => return Err(directive.unsupported()),
        };
        let subject = match subject {
            "$uri" | "$document_uri" => None,
            _ if subject.starts_with('$') => Some(self.variables.text(subject)?),
            _ => return Err(directive.unsupported()),
        };
        Ok(Condition { subject, test, is_negated })
    }
}

/// Each parenthesis is a word of its own, or a part of the first or last one.
fn without_parentheses<'a>(words: &[&'a str]) -> Option<Vec<&'a str>> {
    let mut words = words.to_vec();
    match words.first()?.strip_prefix('(')? {
        "" => _ = words.remove(0),
        rest => words[0] = rest,
    }
    let last = words.pop()?.strip_suffix(')')?;
    words.extend(Some(last).filter(|last| !last.is_empty()));
    Some(words)
}
