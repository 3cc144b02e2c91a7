//! The directive `hosts`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::files::{Files, key_of};
use crate::names::{self, Domain};
use crate::syntax::{Directive, Problem};

/// Fixed addresses of names.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    zones: Vec<Domain>,
    addresses: BTreeMap<Domain, Vec<IpAddr>>,
    /// Names by the reverse name of their address.
    names: BTreeMap<Domain, Vec<Domain>>,
    /// Zones whose other names go to the next directive; empty: all.
    fallthrough: Option<Vec<Domain>>,
    /// In seconds.
    pub ttl: u32,
}

impl Hosts {
    pub(crate) fn parse(
        line: &Directive,
        words: &[&str],
        files: &Files,
        warnings: &mut Vec<Problem>,
    ) -> Result<Hosts, Problem> {
        let zones = names::zones(line, words.get(1..).unwrap_or_default())?;
        let mut hosts = Hosts { zones, ttl: 3600, ..Hosts::default() };
        if let Some(path) = words.first() {
            match files.get(key_of(path)) {
                Some(text) => hosts.read_file(line, text, warnings),
                None => {
                    warnings.push(line.problem(format!("{path} is ignored: the ConfigMaps have no such key")))
                }
            }
        }
        let mut has_reverse = true;
        for option in &line.block {
            match &option.words()[..] {
                ["fallthrough", zones @ ..] => hosts.fallthrough = Some(names::zones(option, zones)?),
                ["ttl", seconds] => hosts.ttl = option.number::<u16>(seconds)?.into(),
                ["no_reverse"] => has_reverse = false,
                ["reload", _] => {}
                entry => hosts.add(option, entry, warnings),
            }
        }
        hosts.names.retain(|_, _| has_reverse);
        Ok(hosts)
    }

    /// Returns the addresses of a name, if it has an entry.
    pub fn addresses(&self, name: &Domain) -> Option<&[IpAddr]> {
        self.addresses.get(name).filter(|_| names::covers(&self.zones, name)).map(Vec::as_slice)
    }

    /// Returns the names for the reverse name of an address, if it has an entry.
    pub fn names(&self, reverse: &Domain) -> Option<&[Domain]> {
        self.names.get(reverse).map(Vec::as_slice)
    }

    /// Returns whether a name without an entry may be forwarded.
    pub fn passes(&self, name: &Domain) -> bool {
        !names::covers(&self.zones, name) || self.fallthrough.as_ref().is_some_and(|z| names::covers(z, name))
    }

    fn read_file(&mut self, line: &Directive, text: &str, warnings: &mut Vec<Problem>) {
        for entry in base::config_file::normalize(text).lines() {
            let words: Vec<&str> = entry.split('#').next().unwrap_or_default().split_whitespace().collect();
            if !words.is_empty() {
                self.add(line, &words, warnings);
            }
        }
    }

    fn add(&mut self, line: &Directive, entry: &[&str], warnings: &mut Vec<Problem>) {
        let Some(address) = entry[0].parse::<IpAddr>().ok().filter(|_| entry.len() > 1) else {
            let problem =
                line.problem(format!("invalid host {:?}: expected an address and names", entry.join(" ")));
            return warnings.push(problem.skipped());
        };
        for word in &entry[1..] {
            match names::name(line, word) {
                Ok(name) => {
                    self.addresses.entry(name.clone()).or_default().push(address);
                    self.names.entry(Domain::reverse(address)).or_default().push(name);
                }
                Err(_) if word.starts_with('*') => {
                    warnings.push(
                        line.problem(format!("`hosts` has no wildcards: use `template` for {word}"))
                            .skipped(),
                    );
                }
                Err(problem) => warnings.push(problem.skipped()),
            }
        }
    }
}
