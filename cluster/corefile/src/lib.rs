//! Reads a Corefile, the configuration of CoreDNS. API servers report its problems, and nodes configure the cluster DNS by it.
//!
//! Invariants:
//! - Pure: files are keys of the same ConfigMap.
//! - An unsupported part that affects responses or access is an error. Any other is ignored with a warning.
//!
//! Map:
//! - `syntax.rs` words, directives and blocks; `names.rs` domain names
//! - `server.rs` server blocks; `forward.rs`, `hosts.rs`, `rewrite.rs`, `template.rs` one directive each

mod forward;
mod hosts;
mod names;
mod rewrite;
mod server;
mod syntax;
mod template;

use std::collections::BTreeMap;

pub use forward::{Forward, Upstream};
pub use hosts::Hosts;
pub use names::Domain;
pub use server::Server;
pub use syntax::Problem;
pub use template::{Template, TemplateAnswer};

/// Namespace and name of the ConfigMap.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "coredns");
/// Key of the Corefile in the ConfigMap.
const KEY: &str = "Corefile";

/// Server blocks of a Corefile.
#[derive(Clone, Debug, Default)]
pub struct Corefile {
    pub servers: Vec<Server>,
    /// Ignored parts.
    pub warnings: Vec<Problem>,
}

impl Corefile {
    /// Reads the `data` of the ConfigMap. Without the key `Corefile` there are no server blocks.
    ///
    /// # Errors
    /// The first invalid or unsupported line.
    pub fn parse(data: &BTreeMap<String, String>) -> Result<Corefile, Problem> {
        let mut file = Corefile::default();
        for block in syntax::parse(data.get(KEY).map_or("", String::as_str))? {
            let Some(server) = server::parse(&block, data, &mut file.warnings)? else { continue };
            if let Some(zone) = server.zones.iter().find(|z| file.servers.iter().any(|s| s.zones.contains(z)))
            {
                return Err(block.problem(format!("an earlier server block has the zone {zone}, too")));
            }
            file.servers.push(server);
        }
        Ok(file)
    }

    /// Returns the index of the server block with the longest zone that contains `name`, and that zone.
    pub fn server_for(&self, name: &Domain) -> Option<(usize, &Domain)> {
        let zones = self.servers.iter().enumerate().flat_map(|(i, s)| s.zones.iter().map(move |z| (i, z)));
        zones.filter(|(_, zone)| zone.contains(name)).max_by_key(|(_, zone)| zone.as_str().len())
    }
}

#[cfg(test)]
mod tests;
