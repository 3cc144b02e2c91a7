//! The objects of the original cluster.
//!
//! - `input`: the options that select the original, and the choice of its reader
//! - `live` lists a cluster through its API; `file` reads a backup or a database
//! - `secrets` replaces the values of Secrets with placeholders, except those in the records that `helm` decodes
//! - `saved` writes and reads a copy without any secret value

mod file;
mod helm;
pub mod input;
mod live;
mod saved;
mod secrets;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::json::{Value, items_mut, json, text, texts};
use api::meta;
use ipnet::IpNet;

use crate::notes::Notes;
use crate::objects::{GroupKind, Name};

pub use helm::is_record as is_helm_record;
pub use secrets::placeholder;

/// API group that replaces that of an owner whose kind was not read. No server has it, so the garbage collector cannot find out
/// that the owner is missing.
pub const UNREAD_OWNERS: &str = "not-read.invalid/v1";

#[derive(Default)]
pub struct Original {
    pub objects: Vec<Value>,
    /// Response of `/version`, if it is known.
    pub version: Option<Value>,
    /// One APIResourceList for each group version, in the order of the original's discovery. Backups and databases have none.
    pub discovery: Option<Vec<Value>>,
    pub is_trireme: bool,
    pub unread: Unread,
}

/// The parts of the original that the copy lacks.
#[derive(Default)]
pub struct Unread {
    /// A shareable sentence for each part that was not read. With any of them, the rehearsal is incomplete.
    pub incomplete: Vec<String>,
    /// Remarks that leave the rehearsal complete, such as the kinds of aggregated APIs.
    pub notes: Notes,
    /// Kinds that are missing as a whole.
    pub kinds: BTreeSet<GroupKind>,
    /// The user has asked for the values of all Secrets.
    pub has_secret_values: bool,
    /// Secrets with placeholders instead of their values.
    pub values: BTreeSet<Name>,
    /// Secrets that may have more keys than in the copy.
    pub keys: BTreeSet<Name>,
    /// Known values of those Secrets in Base64, by key. They stay in memory.
    known_values: BTreeMap<Name, BTreeMap<String, String>>,
    /// The field `immutable` of those Secrets, where it is known to be set.
    pub immutable: BTreeMap<Name, bool>,
}

impl Unread {
    /// Adds a sentence with the names of parts that were not read, if there are any. `reason` must be shareable.
    pub fn add_incomplete(&mut self, reason: &str, names: impl IntoIterator<Item = impl AsRef<str>>) {
        let names = Vec::from_iter(
            names
                .into_iter()
                .map(|name| Vec::from_iter(name.as_ref().splitn(2, ' ').map(sharing::name)).join(" ")),
        );
        if !names.is_empty() {
            self.incomplete.push(format!("{reason}: {}.", names.join(", ")));
        }
    }

    /// Returns whether a key of a Secret with placeholders has this value in the original, or `None` if that is not known.
    pub fn has_original_value(&self, secret: &Name, key: &str, base64: &str) -> Option<bool> {
        Some(self.known_values.get(secret)?.get(key)? == base64)
    }
}

impl Original {
    /// Adds substitutes for unread owners and volumes, and for a missing ServiceCIDR, so that controllers leave the objects unchanged.
    pub fn complete(&mut self) {
        if !self.unread.kinds.is_empty() {
            self.objects.iter_mut().for_each(|object| hide_unread_owners(object, &self.unread.kinds));
        }
        if self.unread.kinds.contains(&GroupKind::new("", "PersistentVolume")) {
            let volumes = Vec::from_iter(self.objects.iter().filter_map(assumed_volume));
            let sentence = "These volumes are assumed to fit every node, and to be deleted with their claims";
            volumes.iter().for_each(|volume| self.unread.notes.add(sentence, meta::name(volume)));
            self.objects.extend(volumes);
        }
        let has_range =
            |object: &Value| object["kind"] == "ServiceCIDR" && meta::name(object) == "kubernetes";
        if !self.objects.iter().any(has_range) {
            let ranges = service_ranges(&self.objects);
            self.objects.push(json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
                "metadata": {"name": "kubernetes", "uid": "estimated"}, "spec": {"cidrs": ranges},
            }));
        }
    }
}

/// Returns a volume for a bound claim, which would otherwise count as lost.
fn assumed_volume(claim: &Value) -> Option<Value> {
    let name = claim["spec"]["volumeName"]
        .as_str()
        .filter(|name| claim["kind"] == "PersistentVolumeClaim" && !name.is_empty())?;
    let reference = json!({"namespace": meta::namespace(claim), "name": meta::name(claim), "uid": claim["metadata"]["uid"]});
    let spec = json!({
        "accessModes": claim["spec"]["accessModes"], "capacity": claim["spec"]["resources"]["requests"], "claimRef": reference,
        "storageClassName": claim["spec"]["storageClassName"], "volumeMode": claim["spec"]["volumeMode"],
        "hostPath": {"path": "/not-read"}, "persistentVolumeReclaimPolicy": "Delete",
    });
    let metadata =
        json!({"name": name, "uid": name, "annotations": {rules::volumes::PROVISIONED_BY: "unknown"}});
    Some(
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec, "status": {"phase": "Bound"}}),
    )
}

fn hide_unread_owners(object: &mut Value, kinds: &BTreeSet<GroupKind>) {
    for owner in items_mut(object, "metadata.ownerReferences") {
        let group = text(owner, "apiVersion").split_once('/').map_or("", |(group, _)| group);
        if kinds.contains(&GroupKind::new(group, text(owner, "kind"))) {
            owner["apiVersion"] = UNREAD_OWNERS.into();
        }
    }
}

/// Estimates the ranges of Services, for which Kubernetes has no object before 1.33. The Service `kubernetes` has the first address.
fn service_ranges(objects: &[Value]) -> Vec<IpNet> {
    let mut services = Vec::from_iter(objects.iter().filter(|object| object["kind"] == "Service"));
    services
        .sort_by_key(|service| (meta::namespace(service), meta::name(service)) != ("default", "kubernetes"));
    let addresses = services.iter().flat_map(|service| texts(service, "spec.clusterIPs"));
    let mut ranges: Vec<IpNet> = Vec::new();
    for address in addresses.filter_map(|address| address.parse::<IpAddr>().ok()) {
        let length = match address {
            IpAddr::V4(first) if ranges.is_empty() => {
                32 - (first.to_bits() & !1).trailing_zeros().clamp(8, 20)
            }
            IpAddr::V4(_) => 16,
            IpAddr::V6(_) => 108,
        };
        if ranges.iter().all(|range| range.addr().is_ipv4() != address.is_ipv4()) {
            ranges.push(IpNet::new_assert(address, length as u8).trunc());
        }
    }
    if ranges.is_empty() {
        ranges.push(IpNet::new_assert([10, 96, 0, 0].into(), 16));
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, addresses: &[&str]) -> Value {
        json!({"kind": "Service", "metadata": {"namespace": "default", "name": name}, "spec": {"clusterIPs": addresses}})
    }

    #[test]
    fn the_range_of_services_begins_at_the_service_of_the_api() {
        for (first, other, expected) in [
            ("10.96.0.1", &["None"][..], "[10.96.0.0/12]"),
            ("10.43.0.1", &["10.43.9.9"], "[10.43.0.0/16]"),
            ("34.118.224.1", &["fd00::1:5", "34.118.225.9"], "[34.118.224.0/19, fd00::/108]"),
            ("fd00::1", &["fd00::7", "10.7.3.3"], "[fd00::/108, 10.7.0.0/16]"),
        ] {
            let ranges = service_ranges(&[service("a", other), service("kubernetes", &[first])]);
            assert_eq!(format!("{ranges:?}"), expected);
        }
    }

    #[test]
    fn only_owners_of_unread_kinds_are_hidden() {
        let owners =
            json!([{"apiVersion": "a.io/v1", "kind": "Db"}, {"apiVersion": "b.io/v1", "kind": "Db"}]);
        let mut pod = json!({"metadata": {"ownerReferences": owners}});
        hide_unread_owners(&mut pod, &BTreeSet::from([GroupKind::new("a.io", "Db")]));
        let versions = Vec::from_iter(
            items_mut(&mut pod, "metadata.ownerReferences").map(|owner| owner["apiVersion"].take()),
        );
        assert_eq!(versions, [UNREAD_OWNERS, "b.io/v1"]);
    }
}
