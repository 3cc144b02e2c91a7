//! Runs the script of a rule, as nginx runs the directives of its rewrite module.

use crate::proxy::{
    context::{Captures, Context},
    exchange::{Outgoing, checked_target},
    response::{self, Response},
};
use crate::{
    config::{Condition, Filter, PathMatch, RewriteEnd, Step, Test},
    path,
    pattern::Location,
};
use http::{HeaderValue, StatusCode, header};

/// Types of returned texts by the ending of the path. The last is the default.
const MEDIA_TYPES: [(&str, &str); 6] = [
    (".txt", "text/plain"),
    (".json", "application/json"),
    (".js", "application/javascript"),
    (".css", "text/css"),
    (".xml", "text/xml"),
    ("", "text/html"),
];

/// The result of a script.
pub enum Outcome {
    /// The request stays with its rule.
    Stays,
    /// The path has changed, and needs its own rule.
    Moved,
    Answered(Box<Response>),
}

/// Fails if the request makes an expression too costly, or a result invalid.
pub fn run<'a>(
    context: &mut Context<'a>,
    script: usize,
    request: &mut Outgoing,
) -> Result<Outcome, StatusCode> {
    let steps = &context.routing.config.scripts[script];
    let mut run = Run { context, request, has_moved: false };
    let outcome = match run.steps(steps)? {
        Some(outcome) => outcome,
        None if run.has_moved && !is_rewritten_again(context)? => Outcome::Moved,
        None => Outcome::Stays,
    };
    context.expansions.captures = None;
    Ok(outcome)
}

/// Returns whether `rewrite-target` applies to the changed path. ingress-nginx makes that the last step of the script.
fn is_rewritten_again(context: &mut Context<'_>) -> Result<bool, StatusCode> {
    let config = &context.routing.config;
    let has_target =
        context.rule.filters.iter().any(|filter| matches!(config.filter(filter), Filter::Rewrite { .. }));
    let (PathMatch::Location(location), true) = (&context.entry.path, has_target) else { return Ok(false) };
    context.expansions.forget_groups();
    location
        .is_match(&path::decoded(&context.target.path), &mut context.meter)
        .map_err(|_| StatusCode::URI_TOO_LONG)
}

struct Run<'r, 'a> {
    context: &'r mut Context<'a>,
    request: &'r mut Outgoing,
    has_moved: bool,
}

impl<'a> Run<'_, 'a> {
    /// Returns the outcome if a step ends the script.
    fn steps(&mut self, steps: &'a [Step]) -> Result<Option<Outcome>, StatusCode> {
        for step in steps {
            let outcome = match step {
                Step::Return { status, text, media_type } => {
                    let response = self.answer(*status, text.as_deref(), media_type.as_deref())?;
                    Some(Outcome::Answered(response.into()))
                }
                Step::Rewrite { pattern, replacement, end } => self.rewrite(pattern, replacement, *end)?,
                Step::Set { name, value } => {
                    let value = self.expand(value)?;
                    self.context.variables.push((name, value));
                    None
                }
                Step::If { condition, steps, headers } if self.holds(condition)? => {
                    self.context.block_headers = Some(headers);
                    self.steps(steps)?
                }
                Step::If { .. } => None,
                Step::Break => Some(self.stay()),
            };
            if outcome.is_some() {
                return Ok(outcome);
            }
        }
        Ok(None)
    }

    fn stay(&mut self) -> Outcome {
        self.context.keeps_path = true;
        Outcome::Stays
    }

    fn expand(&self, template: &str) -> Result<String, StatusCode> {
        self.context.expand(template, self.request).ok_or(StatusCode::BAD_REQUEST)
    }

    fn answer(
        &self,
        status: u16,
        text: Option<&str>,
        media_type: Option<&str>,
    ) -> Result<Response, StatusCode> {
        let text = text.map(|text| self.expand(text)).transpose()?;
        if matches!(status, 301..=303 | 307 | 308) {
            return Ok(self.redirect(status, text.unwrap_or_default()));
        }
        let mut response = response::with_code(status);
        if text.is_some() || status < 400 {
            let text = text.filter(|_| !matches!(status, 204 | 304)).unwrap_or_default();
            response = response::with_text(response.status(), text);
            let path = self.context.target.path.to_ascii_lowercase();
            let known = MEDIA_TYPES.iter().find(|(ending, _)| path.ends_with(ending));
            let chosen = known.map(|(ending, kind)| media_type.filter(|_| ending.is_empty()).unwrap_or(kind));
            if let Some(Ok(value)) = chosen.map(HeaderValue::try_from) {
                response.headers_mut().insert(header::CONTENT_TYPE, value);
            }
        }
        Ok(response)
    }

    /// Browsers would take a path that begins with two slashes for another host.
    fn redirect(&self, status: u16, location: String) -> Response {
        let is_ambiguous = matches!(location.as_bytes(), [b'/', b'/' | b'\\' | b'\t', ..]);
        let origin = if is_ambiguous { "$scheme://$http_host" } else { "" };
        response::redirect(status, self.context.expand(origin, self.request).map(|origin| origin + &location))
    }

    fn rewrite(
        &mut self,
        pattern: &Location,
        replacement: &str,
        end: RewriteEnd,
    ) -> Result<Option<Outcome>, StatusCode> {
        if !self.matches(pattern, path::decoded(&self.context.target.path).into_owned(), true)? {
            return Ok(None);
        }
        let mut changed = self.expand(replacement.trim_end_matches('?'))?;
        if !replacement.ends_with('?') {
            changed = self.context.target.with_query(&changed);
        }
        if let RewriteEnd::Redirect(status) = end {
            return Ok(Some(Outcome::Answered(self.redirect(status, changed).into())));
        }
        let changed = checked_target(changed).ok_or(StatusCode::BAD_REQUEST)?;
        self.context.target.set_path(&changed).ok_or(StatusCode::BAD_REQUEST)?;
        (self.request.target, self.has_moved) = (changed.into(), true);
        Ok(match end {
            RewriteEnd::Break => Some(self.stay()),
            RewriteEnd::Last => Some(Outcome::Moved),
            _ => None,
        })
    }

    fn holds(&mut self, condition: &Condition) -> Result<bool, StatusCode> {
        let subject = match &condition.subject {
            Some(template) => self.expand(template)?.into_bytes(),
            None => path::decoded(&self.context.target.path).into_owned(),
        };
        let is_true = match &condition.test {
            Test::IsSet => !matches!(subject[..], [] | [b'0']),
            Test::Equals(template) => subject == self.expand(template)?.as_bytes(),
            Test::Matches(pattern) => self.matches(pattern, subject, condition.subject.is_none())?,
        };
        Ok(is_true != condition.is_negated)
    }

    /// The groups of a match become the variables `$1` to `$9`.
    fn matches(
        &mut self,
        pattern: &Location,
        mut subject: Vec<u8>,
        is_path: bool,
    ) -> Result<bool, StatusCode> {
        let meter = &mut self.context.meter;
        let mut is_match =
            |subject: &[u8]| pattern.is_match(subject, meter).map_err(|_| StatusCode::URI_TOO_LONG);
        // In PCRE, `$` also matches before a final newline.
        let is_found =
            is_match(&subject)? || (subject.pop_if(|last| *last == b'\n').is_some() && is_match(&subject)?);
        if is_found {
            self.context.expansions.captures =
                Some(Captures { groups: pattern.groups(&subject), subject, is_path }.into());
        }
        Ok(is_found)
    }
}
