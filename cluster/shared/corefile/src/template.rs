//! The directive `template`, with a response code or fixed records for the name of the query.

use std::net::IpAddr;

use regex::Regex;

use crate::names::{self, Domain};
use crate::syntax::{Directive, Problem};

const TYPES: [&str; 10] = ["ANY", "A", "AAAA", "CNAME", "HTTPS", "MX", "PTR", "SRV", "SVCB", "TXT"];
/// Names of the response codes from 0 on.
const CODES: [&str; 6] = ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED"];
const ANSWER: &str = "answer \"{{ .Name }} TTL IN A|AAAA|CNAME VALUE\"";

/// A fixed response.
#[derive(Clone, Debug)]
pub struct Template {
    record_type: String,
    zones: Vec<Domain>,
    patterns: Vec<Regex>,
    pub code: u8,
    /// Records with their TTLs in seconds.
    pub answers: Vec<(u32, TemplateAnswer)>,
}

/// Data of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TemplateAnswer {
    Address(IpAddr),
    Alias(Domain),
}

impl Template {
    pub(crate) fn parse(line: &Directive, words: &[&str]) -> Result<Template, Problem> {
        let (record_type, zones) = match words {
            ["IN" | "ANY", kind, zones @ ..] if TYPES.contains(kind) => ((*kind).to_owned(), zones),
            _ => return Err(line.expected(&format!("template IN {} [ZONE...]", TYPES.join("|")))),
        };
        let zones = names::zones(line, zones)?;
        let mut template =
            Template { record_type, zones, patterns: Vec::new(), code: 0, answers: Vec::new() };
        for option in &line.block {
            match &option.words()[..] {
                ["match", pattern] => template.patterns.push(option.pattern(pattern)?),
                ["rcode", name] => {
                    let code = CODES.iter().position(|code| code == name);
                    template.code = code.ok_or_else(|| option.expected(&CODES.join(", ")))? as u8;
                }
                ["answer", text] => template.answers.push(answer(option, text)?),
                ["fallthrough", ..] => {}
                _ => return Err(option.expected("match, rcode, answer or fallthrough")),
            }
        }
        Ok(template)
    }

    /// Returns whether it answers a query. `record_type`: such as `AAAA`.
    pub fn matches(&self, name: &Domain, record_type: &str) -> bool {
        (self.record_type == "ANY" || self.record_type == record_type)
            && names::covers(&self.zones, name)
            && (self.patterns.is_empty() || self.patterns.iter().any(|p| p.is_match(name.as_str())))
    }
}

fn answer(line: &Directive, text: &str) -> Result<(u32, TemplateAnswer), Problem> {
    let rest = text.strip_prefix("{{ .Name }}").or(text.strip_prefix("{{.Name}}")).unwrap_or_default();
    let ([ttl, "IN", kind, value] | [ttl, kind, value]) = rest.split_whitespace().collect::<Vec<_>>()[..]
    else {
        return Err(line.expected(ANSWER));
    };
    let data = match (kind, value.parse()) {
        ("A", Ok(address @ IpAddr::V4(_))) | ("AAAA", Ok(address @ IpAddr::V6(_))) => {
            TemplateAnswer::Address(address)
        }
        ("CNAME", _) => TemplateAnswer::Alias(names::name(line, value)?),
        _ => return Err(line.expected(ANSWER)),
    };
    Ok((line.number(ttl)?, data))
}
