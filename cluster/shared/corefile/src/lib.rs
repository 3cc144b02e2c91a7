//! Reads a Corefile, the configuration of CoreDNS. API servers report its problems, and nodes configure the cluster DNS by it.
//!
//! Invariants:
//! - Pure: files are keys of ConfigMaps.
//! - An invalid or unsupported line is ignored with a warning, unless queries would then go elsewhere or be answered for more
//!   clients: that is an error, as is invalid syntax.
//!
//! Map:
//! - `files.rs` the ConfigMaps; `import.rs` imports of files
//! - `syntax.rs` words, directives and blocks; `names.rs` domain names
//! - `server.rs` server blocks; `forward.rs`, `hosts.rs`, `rewrite.rs`, `template.rs` one directive each

mod files;
mod forward;
mod hosts;
mod import;
mod names;
mod rewrite;
mod server;
mod syntax;
mod template;

pub use files::{CONFIG_MAPS, Files, files_of};
pub use forward::{Forward, Upstream};
pub use hosts::Hosts;
pub use names::Domain;
pub use server::Server;
pub use syntax::Problem;
pub use template::{Template, TemplateAnswer};

/// Server blocks of a Corefile.
#[derive(Clone, Debug, Default)]
pub struct Corefile {
    pub servers: Vec<Server>,
    /// Ignored parts.
    pub warnings: Vec<Problem>,
}

impl Corefile {
    /// Reads the Corefile with its imports. Without files there are no server blocks.
    ///
    /// # Errors
    /// The first line that can neither be applied nor ignored.
    pub fn parse(data: &Files) -> Result<Corefile, Problem> {
        let mut file = Corefile::default();
        for block in import::expand(data, &mut file.warnings)? {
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
