//! Server blocks.

use base::config_file::closest;

use crate::files::Files;
use crate::forward::Forward;
use crate::hosts::Hosts;
use crate::names::{self, Domain};
use crate::rewrite::Rewrite;
use crate::syntax::{Directive, Problem};
use crate::template::Template;

/// Time of `cache` without an argument, in seconds.
const DEFAULT_CACHE_SECONDS: u32 = 3600;

/// Settings for the names in some zones.
#[derive(Clone, Debug, Default)]
pub struct Server {
    pub zones: Vec<Domain>,
    rewrites: Vec<Rewrite>,
    pub templates: Vec<Template>,
    pub hosts: Option<Hosts>,
    /// TTL of the cluster's records, in seconds.
    pub cluster_ttl: Option<u32>,
    pub forwards: Vec<Forward>,
    /// Maximum time for which forwarded responses are cached, in seconds.
    cache_seconds: u32,
    cached_zones: Vec<Domain>,
    uncached_zones: Vec<Domain>,
    pub logs_queries: bool,
}

impl Server {
    /// Returns the name that replaces `name`; `None` if no rule matches.
    pub fn rewrite(&self, name: &Domain) -> Option<Domain> {
        let mut rewritten = None;
        for rule in &self.rewrites {
            let Some(new) = rule.apply(rewritten.as_ref().unwrap_or(name)) else { continue };
            rewritten = Some(new);
            if !rule.continues {
                break;
            }
        }
        rewritten
    }

    /// Returns the maximum time for which a forwarded response for `name` is cached, in seconds.
    pub fn cache_seconds(&self, name: &Domain) -> u32 {
        let is_excepted = self.uncached_zones.iter().any(|zone| zone.contains(name));
        if names::covers(&self.cached_zones, name) && !is_excepted { self.cache_seconds } else { 0 }
    }

    /// Reads a line without which the rest of its block still works.
    fn read_optional(
        &mut self,
        line: &Directive,
        files: &Files,
        warnings: &mut Vec<Problem>,
    ) -> Result<(), Problem> {
        match &line.words()[..] {
            ["rewrite", ..] => self.rewrites.push(Rewrite::parse(line)?),
            ["template", words @ ..] => self.templates.push(Template::parse(line, words)?),
            ["hosts", ..] if self.hosts.is_some() => {
                return Err(line.problem("a block can have only one `hosts`"));
            }
            ["hosts", words @ ..] => self.hosts = Some(Hosts::parse(line, words, files, warnings)?),
            ["cache", words @ ..] => self.read_cache(line, words, warnings)?,
            ["kubernetes", words @ ..] => self.read_kubernetes(line, words, warnings)?,
            ["log"] if line.block.is_empty() => self.logs_queries = true,
            // The agent always does what these are for.
            ["errors" | "health" | "ready" | "prometheus" | "loop" | "reload" | "loadbalance", ..] => {}
            ["file" | "auto", ..] => {
                return Err(line.problem("zone files are not supported: use `hosts` or `template`"));
            }
            _ => warnings.push(line.ignored()),
        }
        Ok(())
    }

    fn read_cache(
        &mut self,
        line: &Directive,
        words: &[&str],
        warnings: &mut Vec<Problem>,
    ) -> Result<(), Problem> {
        let seconds = words.first().and_then(|word| word.parse().ok());
        self.cache_seconds = seconds.unwrap_or(DEFAULT_CACHE_SECONDS);
        self.cached_zones = names::zones(line, &words[usize::from(seconds.is_some())..])?;
        for option in &line.block {
            match &option.words()[..] {
                ["disable", "success" | "denial"] => self.cache_seconds = 0,
                ["disable", "success" | "denial", zones @ ..] => {
                    self.uncached_zones.extend(names::zones(option, zones)?)
                }
                ["success" | "denial", _, seconds, ..] => {
                    self.cache_seconds = self.cache_seconds.min(option.number(seconds)?)
                }
                _ => warnings.push(option.ignored()),
            }
        }
        Ok(())
    }

    fn read_kubernetes(
        &mut self,
        line: &Directive,
        words: &[&str],
        warnings: &mut Vec<Problem>,
    ) -> Result<(), Problem> {
        if names::zones(line, words)?.iter().filter(|zone| !zone.is_reverse()).count() > 1 {
            return Err(
                line.problem("`kubernetes` serves only --cluster-domain: use `rewrite` for other domains")
            );
        }
        for option in &line.block {
            match &option.words()[..] {
                ["ttl", seconds] => self.cluster_ttl = Some(option.number::<u16>(seconds)?.into()),
                ["pods", "insecure"] => {}
                ["fallthrough", zones @ ..]
                    if !zones.is_empty() && zones.iter().all(|z| z.contains(".arpa")) => {}
                _ => warnings.push(option.ignored()),
            }
        }
        Ok(())
    }
}

/// Reads a directive of the top level; `None` if it is ignored.
pub fn parse(
    block: &Directive,
    files: &Files,
    warnings: &mut Vec<Problem>,
) -> Result<Option<Server>, Problem> {
    if block.block.is_empty() {
        return Err(block.expected("zones, then directives in braces, with spaces around the braces"));
    }
    let mut server = Server { zones: zones(block, warnings)?, ..Server::default() };
    if server.zones.is_empty() {
        return Ok(None);
    }
    for line in &block.block {
        match &line.words()[..] {
            ["forward", words @ ..] => server.forwards.push(Forward::parse(line, words, warnings)?),
            [name @ ("acl" | "view"), ..] => {
                return Err(line.problem(format!(
                    "`{name}` is not supported, and its zones would be open without it: use NetworkPolicies"
                )));
            }
            [name, ..] if *name == "proxy" || closest(name, ["forward"]).is_some() => {
                return Err(line.expected("forward"));
            }
            _ => {
                let result = server.read_optional(line, files, warnings);
                warnings.extend(result.err().map(Problem::skipped));
            }
        }
    }
    Ok(Some(server))
}

fn zones(block: &Directive, warnings: &mut Vec<Problem>) -> Result<Vec<Domain>, Problem> {
    let mut all = Vec::new();
    for word in block.words().iter().flat_map(|word| word.split(',')).filter(|word| !word.is_empty()) {
        let address = word.strip_prefix("dns://").unwrap_or(word);
        let (zone, port) = match address.rsplit_once(':') {
            Some((zone, port)) if !port.contains('/') => (zone, port),
            _ => (address, "53"),
        };
        if address.contains("://") || block.number::<u16>(port)? != 53 {
            warnings.push(block.problem(format!("{word} is ignored: only plain DNS on port 53 is served")));
        } else {
            all.extend(names::zones(block, &[if zone.is_empty() { "." } else { zone }])?);
        }
    }
    Ok(all)
}
