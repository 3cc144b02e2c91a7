//! Stores a routing table in Secrets, which hold 1 MiB each.
//!
//! The Secret `PROXY` has the file of the table. The parts of a large one are in `PROXY.part-N`. They are written first,
//! and those of the previous table stay until the next plan, so that the stored table is complete at any time.

use super::{
    objects::Lookup,
    workload::{PART_SECRETS, Workload, has_parts_volume, is_managed, part_secret},
};
use gateway::config::{
    self,
    files::{self, Manifest},
};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use std::collections::{BTreeMap, HashSet};

/// Key of the table's file in the Secret.
pub const ROUTES_KEY: &str = "routes.json.gz";
/// Annotation of the Secret, and its value. Earlier releases write another one, and their tables have other rules for namespaces.
pub const FORMAT: (&str, &str) = ("trireme.io/table-format", "3");
/// The API's limit for the data of a Secret.
const SECRET_BYTES: usize = 1 << 20;
/// A table with more JSON is cut into parts. At half of it, the pods are replaced by ones that mount the parts.
const WHOLE_BYTES: usize = 768 << 10;

pub type Data = BTreeMap<String, ByteString>;

pub struct Files {
    pub routes: Vec<u8>,
    pub host_ports: config::HostPorts,
    /// New contents of Secrets with parts, by name. Empty ones are deleted.
    pub parts: Vec<(String, Data)>,
    pub needs_parts_volume: bool,
}

/// Encodes the table of a workload.
pub fn encode(workload: &Workload, lookup: &dyn Lookup) -> Result<Files, String> {
    let namespace = &workload.namespace;
    let name = &workload.name;
    let secret = lookup.secret(namespace, name).filter(|secret| is_managed(&secret.metadata));
    let deployment = lookup.deployment(namespace, name).filter(|deployment| is_managed(&deployment.metadata));
    let json = files::to_json(&workload.config)?;
    let has_volume = deployment.as_deref().is_some_and(has_parts_volume);
    let needs_parts_volume = has_volume || json.len() > WHOLE_BYTES / 2;
    let is_whole = json.len() <= WHOLE_BYTES;
    let parts = Vec::from_iter(
        files::split(if is_whole { &[] } else { &json }).map(|part| (files::digest(part), part)),
    );
    let routes = match is_whole {
        true => files::compress(&json),
        false => files::compress(&files::to_json(&Manifest {
            parts: parts.iter().map(|part| part.0.clone()).collect(),
        })?),
    };
    if routes.len() > SECRET_BYTES {
        return Err(format!(
            "the routing table has {} bytes, and the limit is {SECRET_BYTES}. The previous one stays in use",
            routes.len()
        ));
    }
    let stored = (0..if needs_parts_volume { PART_SECRETS } else { 0 }).map(|index| part_secret(name, index));
    let stored: Vec<_> = stored.map(|name| (lookup.secret(namespace, &name), name)).collect();
    let stored: Vec<_> =
        stored.iter().map(|(secret, name)| (name.as_str(), data(secret.as_deref()))).collect();
    let in_use = data(secret.as_deref()).get(ROUTES_KEY).filter(|_| needs_parts_volume);
    let in_use = in_use.map(|file| files::parts_of(&file.0)).unwrap_or_default();
    let placed = place(&parts, &in_use, &stored).or_else(|| place(&parts, &[], &stored));
    let parts =
        placed.ok_or_else(|| format!("the routing table exceeds the limit of {PART_SECRETS} Secrets"))?;
    let published =
        lookup.service(namespace, name).as_deref().map(rules::published::ports).unwrap_or_default();
    let host_ports =
        published.iter().filter(|port| !port.is_udp).map(|port| (port.port, port.host.port())).collect();
    Ok(Files { routes, host_ports, parts, needs_parts_volume })
}

pub fn data(secret: Option<&Secret>) -> &Data {
    static NONE: Data = Data::new();
    secret
        .filter(|secret| is_managed(&secret.metadata))
        .and_then(|secret| secret.data.as_ref())
        .unwrap_or(&NONE)
}

/// Returns the Secrets that change when they get all `wanted` parts, and keep only those and the ones `in_use`.
fn place(
    wanted: &[(String, &[u8])],
    in_use: &[String],
    stored: &[(&str, &Data)],
) -> Option<Vec<(String, Data)>> {
    let kept: HashSet<_> = wanted.iter().map(|(name, _)| name).chain(in_use).collect();
    let rest =
        |data: &Data| data.iter().filter(|(name, _)| kept.contains(name)).map(|(_, part)| part.0.len()).sum();
    let mut sizes: Vec<usize> = stored.iter().map(|(_, data)| rest(data)).collect();
    let mut present: HashSet<_> = stored.iter().flat_map(|(_, data)| data.keys()).collect();
    let mut added = vec![Data::new(); stored.len()];
    for (name, part) in wanted.iter().filter(|(name, _)| present.insert(name)) {
        let part = files::compress(part);
        let index = sizes.iter().position(|size| size + part.len() <= SECRET_BYTES)?;
        sizes[index] += part.len();
        added[index].insert(name.clone(), ByteString(part));
    }
    let changed = stored.iter().zip(added).filter_map(|((secret, data), mut new)| {
        (!new.is_empty() || data.keys().any(|name| !kept.contains(name))).then(|| {
            new.extend(
                data.iter().filter(|(name, _)| kept.contains(name)).map(|(a, b)| (a.clone(), b.clone())),
            );
            ((*secret).to_owned(), new)
        })
    });
    Some(changed.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_go_where_there_is_room_and_outdated_ones_are_dropped() {
        let full = |name: &str| Data::from([(name.to_owned(), ByteString(vec![0; SECRET_BYTES]))]);
        let kept = full("kept");
        let in_use = full("in use");
        let outdated = full("outdated");
        let wanted = ["kept", "new"].map(|name| (name.to_owned(), &b"{}"[..]));
        let place = |stored: &[(&str, &Data)]| {
            let changed = place(&wanted, &["in use".into()], stored)?.into_iter();
            Some(Vec::from_iter(changed.map(|(secret, data)| format!("{secret}: {:?}", data.keys()))))
        };
        let stored = [("a", &kept), ("b", &in_use), ("c", &outdated), ("d", &outdated)];
        assert_eq!(place(&stored).unwrap(), [r#"c: ["new"]"#, "d: []"]);
        assert_eq!(place(&stored[..2]), None);
    }
}
