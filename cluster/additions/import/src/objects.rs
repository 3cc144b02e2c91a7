//! Converts the values of an old cluster to objects of the new one.
//!
//! Objects keep their metadata, including uid and resourceVersion, and their status. Built-in kinds are converted to the
//! version in which this release stores them. Custom resources stay in the version in which they were stored if only a
//! webhook can convert them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use api::json::{Value, json, set, text};
use api::well_known::SYSTEM_NAMESPACE;
use api::writes::conversion;
use api::writes::steps::{default, prepare_create};
use api::{Ctx, Resource, Status, User, protobuf};
use jiff::Timestamp;
use kinds::ResourceSet;
use registry::alloc::reservations;
use registry::write::encoded;
use store::Put;
use store::files::offline::ImportedObject;

use super::decrypt::OldKeys;
use super::definition::to_v1;
use super::networks::Networks;
use super::report::Report;
use super::row::{PREFIX, Row, Rows};
use super::rules::{current_version, excluded, excluded_key};
use super::{k3s, on_read};

const PROTOBUF: &[u8] = b"k8s\0";
/// Keys with the ranges of Services, of the first and the second family.
const SERVICE_RANGES: [&str; 2] = ["/registry/ranges/serviceips", "/registry/ranges/secondaryserviceips"];

/// Objects of the new cluster.
pub struct Imported {
    pub objects: Vec<ImportedObject>,
    /// Newest revision of the old cluster.
    pub revision: u64,
    /// True if a checksum of the whole database was verified.
    pub verified: bool,
    pub report: Report,
    pub networks: Networks,
    /// Latest time in an object, in milliseconds since the Unix epoch.
    pub newest_ms: u64,
    /// Time zone of CronJobs that name none.
    pub cron_time_zone: String,
}

/// A decoded value.
struct Found {
    object: Value,
    key: String,
    revision: u64,
    create_revision: u64,
}

/// Converts all rows. `zone` is the time zone of the old controllers; an annotation of `kube-system` overrides it.
///
/// # Errors
/// Values are encrypted with keys that `keys` does not contain.
pub fn convert(rows: Rows, keys: &OldKeys, zone: &str, now: Timestamp) -> Result<Imported> {
    let Rows { rows, revision: newest_revision, verified } = rows;
    let mut report = Report::default();
    let (mut found, ranges) = decode_all(rows, keys, &mut report)?;
    k3s::remove_finalizers(found.iter_mut().map(|found| &mut found.object).collect());
    let imported =
        convert_all(found, &ranges, zone, newest_revision, report, |object| excluded(object, now))?;
    Ok(Imported { verified, ..imported })
}

/// Decodes all rows. Also returns the keys of the values that cannot be decrypted or decoded.
pub fn decode_readable(rows: Rows, keys: &OldKeys) -> (Vec<Value>, Vec<String>) {
    let (mut objects, mut unreadable) = (Vec::new(), Vec::new());
    for Row { key, value, revision, .. } in
        rows.rows.into_iter().filter(|row| excluded_key(&row.key).is_none())
    {
        match keys.decrypt(&key, value).ok().and_then(|value| decode(&value).ok()) {
            Some(mut object) => {
                set(&mut object, "metadata.resourceVersion", revision.to_string());
                objects.push(object);
            }
            None => unreadable.push(key),
        }
    }
    (objects, unreadable)
}

/// Converts objects for a copy of their cluster. Unlike an import, it keeps mirror pods and old Events.
///
/// # Errors
/// The range of Services is invalid.
pub fn convert_for_copy(objects: Vec<Value>) -> Result<Imported> {
    let with_revision = |object: Value| {
        let revision = text(&object, "metadata.resourceVersion").parse().unwrap_or(1);
        let key = format!("{} {}", text(&object, "kind"), api::meta::name(&object));
        Found { object, key, revision, create_revision: revision }
    };
    let found: Vec<Found> = objects.into_iter().map(with_revision).collect();
    let newest_revision = found.iter().map(|found| found.revision).max().unwrap_or(1);
    let is_excluded =
        |object: &Value| if object["kind"] == "Pod" { None } else { excluded(object, Timestamp::UNIX_EPOCH) };
    convert_all(found, &[], "UTC", newest_revision, Report::default(), is_excluded)
}

/// `excluded` returns the reason for leaving an object out.
fn convert_all(
    found: Vec<Found>,
    ranges: &[String],
    zone: &str,
    newest_revision: u64,
    mut report: Report,
    excluded: impl Fn(&Value) -> Option<&'static str>,
) -> Result<Imported> {
    let facts = Facts::of(&found, ranges);
    let mut converter = Converter::new(&found, zone);
    let mut objects = Vec::with_capacity(found.len());
    for Found { mut object, key, revision, create_revision } in found {
        let kind = object["kind"].as_str().unwrap_or_default().to_owned();
        if let Some(reason) = excluded(&object) {
            report.leave_out(&kind, reason);
            continue;
        }
        report.note_foreign(&object);
        on_read::complete(&mut object, &facts.networks.services);
        match converter.put(object) {
            Ok(put) => objects.push(ImportedObject { put, revision, create_revision }),
            Err(reason) => report.unreadable(&key, reason),
        }
    }
    let existing: BTreeSet<&str> = objects.iter().map(|object| object.put.key.as_str()).collect();
    let range = facts.service_range().map_err(|status| anyhow!(status.message))?;
    let mut missing: Vec<Put> = converter.reservations.into_iter().chain(range).collect();
    missing.retain(|put| !existing.contains(put.key.as_str()));
    missing.sort_by(|a, b| a.key.cmp(&b.key));
    missing.dedup_by(|a, b| a.key == b.key);
    let new = |put| ImportedObject { put, revision: newest_revision, create_revision: newest_revision };
    objects.extend(missing.into_iter().map(new));
    let Facts { networks, newest_ms } = facts;
    Ok(Imported {
        objects,
        revision: newest_revision,
        verified: false,
        report,
        networks,
        newest_ms,
        cron_time_zone: converter.cron_time_zone,
    })
}

/// Decodes all values. Also returns the ranges from which kube-apiserver allocates the addresses of Services.
fn decode_all(rows: Vec<Row>, keys: &OldKeys, report: &mut Report) -> Result<(Vec<Found>, [String; 2])> {
    let mut ranges = <[String; 2]>::default();
    let mut found = Vec::with_capacity(rows.len());
    for Row { key, value, revision, create_revision } in rows {
        if let Some((kind, reason)) = excluded_key(&key) {
            if let Some(family) = SERVICE_RANGES.iter().position(|known| *known == key) {
                ranges[family] =
                    decode(&value).unwrap_or_default()["range"].as_str().unwrap_or_default().to_owned();
            }
            report.leave_out(kind, reason);
            continue;
        }
        let value = keys.decrypt(&key, value).with_context(|| format!("read {key}"))?;
        match decode(&value) {
            Ok(object) => found.push(Found { object, key, revision, create_revision }),
            Err(reason) => report.unreadable(&key, reason),
        }
    }
    ensure!(!found.is_empty(), "it contains no Kubernetes objects: no key begins with {}", PREFIX);
    Ok((found, ranges))
}

/// Decodes the protobuf or JSON form of an object.
fn decode(value: &[u8]) -> Result<Value, String> {
    let mut stored_version = String::new();
    let mut current = |version: &str, kind: &str| {
        stored_version = version.to_owned();
        current_version(version, kind)
    };
    let mut object: Value;
    if value.starts_with(PROTOBUF) {
        let json = protobuf::to_json_as(value, current).map_err(|status| status.message)?;
        object = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
    } else {
        object = serde_json::from_slice(value).map_err(|error| format!("not an object: {error}"))?;
        if let Some(version) = current(text(&object, "apiVersion"), text(&object, "kind")) {
            object["apiVersion"] = version.into();
        }
        object = to_v1(object);
    }
    on_read::keep_meaning(&stored_version, &mut object);
    Ok(object)
}

/// Settings of the old cluster that its objects show.
struct Facts {
    networks: Networks,
    newest_ms: u64,
}

impl Facts {
    fn of(found: &[Found], ranges: &[String]) -> Self {
        let times = found.iter().flat_map(|found| {
            let object = &found.object;
            [&object["metadata"]["creationTimestamp"], &object["spec"]["renewTime"], &object["lastTimestamp"]]
        });
        let times = times.filter_map(|time| time.as_str()?.parse::<Timestamp>().ok());
        let newest = times.max().map_or(0, Timestamp::as_millisecond);
        Self {
            networks: Networks::of(found.iter().map(|found| &found.object), ranges),
            newest_ms: u64::try_from(newest).unwrap_or(0),
        }
    }

    /// Returns the object with the range of Services, which clusters older than Kubernetes 1.33 do not have.
    fn service_range(&self) -> Result<Option<Put>, Status> {
        if self.networks.services.is_empty() {
            return Ok(None);
        }
        let builtin = ResourceSet::builtin();
        let resource = builtin.get("networking.k8s.io", "v1", "servicecidrs").expect("a built-in kind");
        let mut object = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": "kubernetes"}, "spec": {"cidrs": self.networks.services},
        });
        default(resource, &mut object);
        prepare_create(resource, &mut object, &ctx())?;
        Ok(Some(encoded(resource, resource.key("", "kubernetes"), &object)?))
    }
}

/// Returns the impure inputs of creating an object.
fn ctx() -> Ctx {
    Ctx {
        now: Timestamp::now(),
        uid: uuid::Uuid::new_v4().to_string(),
        name_suffix: String::new(),
        namespace: None,
        user: User::server(),
        dry_run: false,
    }
}

struct Converter {
    resource_set: ResourceSet,
    definitions: BTreeMap<String, Value>,
    ip_addresses: Arc<Resource>,
    /// Objects that reserve the addresses and node ports of Services.
    reservations: Vec<Put>,
    cron_time_zone: String,
}

impl Converter {
    fn new(found: &[Found], zone: &str) -> Self {
        let mut resource_set = ResourceSet::builtin();
        let ip_addresses =
            resource_set.get("networking.k8s.io", "v1", "ipaddresses").expect("a built-in kind");
        let ip_addresses = ip_addresses.clone();
        let mut definitions = BTreeMap::new();
        for Found { object, .. } in found {
            if object["kind"] == "CustomResourceDefinition" {
                resource_set = resource_set.with_crd(object);
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                definitions.insert(name.to_owned(), object.clone());
            }
        }
        Self {
            resource_set,
            definitions,
            ip_addresses,
            reservations: Vec::new(),
            cron_time_zone: zone.to_owned(),
        }
    }

    /// Returns the stored form of an object.
    fn put(&mut self, object: Value) -> Result<Put, Status> {
        let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
        let version = text("/apiVersion");
        let kind = text("/kind");
        let namespace = text("/metadata/namespace");
        let name = text("/metadata/name");
        let (group, short) = version.split_once('/').unwrap_or(("", &version));
        let resource = self.resource_set.by_kind(group, short, &kind).or_else(|| {
            let mut custom = self.resource_set.iter().filter(|resource| resource.custom.is_some());
            custom.find(|resource| resource.group == group && resource.kind == kind)
        });
        let Some(resource) = resource.cloned() else {
            return Err(Status::bad_request(format!("{version} {kind} is not served")));
        };
        if resource.custom.is_some() {
            return self.custom(&resource, resource.key(&namespace, &name), object);
        }
        let stored = self.resource_set.storage_of(&resource).cloned().unwrap_or_else(|| resource.clone());
        let mut object = resource.convert_to_stored(object);
        default(&stored, &mut object);
        if kind == "Namespace" {
            registry::admission::initialize_cluster_settings(&mut object);
        }
        if kind == "Namespace" && name == SYSTEM_NAMESPACE {
            self.cron_time_zone =
                registry::admission::initialize_time_zone(&mut object, &self.cron_time_zone);
        }
        if kind == "Service" {
            self.reservations.extend(reservations(&self.ip_addresses, &object, &ctx())?);
        }
        encoded(&stored, stored.key(&namespace, &name), &object)
    }

    fn custom(&mut self, resource: &Arc<Resource>, key: String, mut object: Value) -> Result<Put, Status> {
        let stored = conversion::storage_api_version(resource);
        let Some(custom) = resource.custom.as_ref().filter(|_| object["apiVersion"] != stored.as_str())
        else {
            return encoded(resource, key, &object);
        };
        if custom.family.webhook.is_none() {
            conversion::settle(&custom.family, &mut object);
            object["apiVersion"] = stored.into();
            conversion::prune(&custom.family, &mut object);
            return encoded(resource, key, &object);
        }
        let version = conversion::version_of(&object).to_owned();
        let Some(mut definition) = self.definitions.get(&custom.definition).cloned() else {
            return Err(Status::internal("its definition is missing"));
        };
        for known in definition["spec"]["versions"].as_array_mut().into_iter().flatten() {
            let is_own = known["name"] == version.as_str();
            known["storage"] = is_own.into();
            known["served"] = is_own.into();
        }
        let resource_set = ResourceSet::default().with_crd(&definition);
        let own = resource_set.by_kind(&resource.group, &version, &resource.kind);
        let own =
            own.ok_or_else(|| Status::bad_request(format!("its definition has no version {version}")))?;
        encoded(own, key, &object)
    }
}
