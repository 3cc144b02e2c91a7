//! Helm's records of releases: JSON, compressed and in Base64, in a Secret or a ConfigMap.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::LazyLock;

use anyhow::Result;
use api::json::{Value, items, members, text};
use api::meta;
use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use regex::Regex;

use crate::objects::Name;

pub const RECORD_TYPE: &str = "helm.sh/release.v1";
pub const RELEASE_ANNOTATION: &str = "meta.helm.sh/release-name";
pub const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Limit of a record after decompression, in bytes.
const MAX_SIZE: u64 = 64 << 20;

pub fn is_record(object: &Value) -> bool {
    match text(object, "kind") {
        "Secret" => object["type"] == RECORD_TYPE,
        "ConfigMap" => {
            text(object, "metadata.labels.owner") == "helm" && object["data"]["release"].is_string()
        }
        _ => false,
    }
}

/// Returns the indices of the records of each release, oldest first, by its namespace and name.
pub fn releases(objects: &[Value]) -> BTreeMap<(String, String), Vec<usize>> {
    let mut releases = BTreeMap::<_, Vec<usize>>::new();
    for (index, record) in objects.iter().enumerate().filter(|(_, object)| is_record(object)) {
        let release = (meta::namespace(record).to_owned(), text(record, "metadata.labels.name").to_owned());
        releases.entry(release).or_default().push(index);
    }
    let version = |index: &usize| text(&objects[*index], "metadata.labels.version").parse::<u64>().ok();
    releases.values_mut().for_each(|records| records.sort_by_key(version));
    releases
}

/// Returns the release in a record, unless that is invalid.
pub fn decode(record: &Value) -> Option<Value> {
    let mut bytes = BASE64.decode(text(record, "data.release")).ok()?;
    if record["kind"] == "Secret" {
        bytes = BASE64.decode(bytes).ok()?;
    }
    if bytes.starts_with(&GZIP_MAGIC) {
        let compressed = std::mem::take(&mut bytes);
        flate2::read::GzDecoder::new(&compressed[..]).take(MAX_SIZE).read_to_end(&mut bytes).ok()?;
    }
    api::json::parse(&bytes).ok().filter(Value::is_object)
}

/// Replaces the data of a record.
pub fn encode(record: &mut Value, release: &Value) -> Result<()> {
    let mut encoded = BASE64.encode(gzip(&api::json::to_vec(release))?);
    if record["kind"] == "Secret" {
        encoded = BASE64.encode(encoded);
    }
    record["data"] = Value::from_iter([("release", encoded)]);
    Ok(())
}

pub fn gzip(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes)?;
    Ok(encoder.finish()?)
}

/// Returns the values of a Secret's manifest as the API server stores them, by key.
pub fn secret_values(manifest: &Value) -> BTreeMap<String, String> {
    let value = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let data =
        members(manifest, "data").map(|(key, data)| (key.clone(), value(data).replace(['\r', '\n'], "")));
    data.chain(members(manifest, "stringData").map(|(key, text)| (key.clone(), BASE64.encode(value(text)))))
        .collect()
}

/// Returns the name of a Secret in a manifest of a release in `namespace`.
pub fn secret_name(manifest: &Value, namespace: &str) -> Name {
    let named = Some(meta::namespace(manifest)).filter(|named| !named.is_empty());
    Name::new("Secret", named.unwrap_or(namespace), meta::name(manifest))
}

/// Returns the manifests of the Secrets of all deployed revisions. It omits the keys that a later revision, which has failed or is
/// pending, may have changed.
pub fn deployed_secrets(objects: &[Value]) -> BTreeMap<Name, Value> {
    let mut all = BTreeMap::new();
    for indices in releases(objects).values() {
        let is_deployed = |index: &usize| text(&objects[*index], "metadata.labels.status") == "deployed";
        let Some(deployed) = indices.iter().rposition(is_deployed) else { continue };
        let revisions =
            indices[deployed..].iter().map(|index| decode(&objects[*index]).as_ref().map(secrets));
        let agreed = revisions.reduce(|earlier, later| {
            let (mut earlier, later) = (earlier?, later?);
            for (secret, later) in
                earlier.iter_mut().filter_map(|(name, secret)| Some((secret, later.get(name)?)))
            {
                let (mut values, later) = (secret_values(secret), secret_values(later));
                values.retain(|key, value| later.get(key) == Some(value));
                api::json::remove(secret, "stringData");
                secret["data"] = Value::from_iter(values);
            }
            Some(earlier)
        });
        all.extend(agreed.flatten().unwrap_or_default());
    }
    all
}

/// Returns the Secrets that a revision has written. Helm also records the hooks that it has not run.
fn secrets(release: &Value) -> BTreeMap<Name, Value> {
    static KIND: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"kind"?\s*:\s*["']?Secret"#).expect("valid pattern"));
    let hooks = items(release, "hooks").iter().filter(|hook| hook["last_run"]["phase"] == "Succeeded");
    let documents =
        hooks.chain([release]).flat_map(|part| base::config_file::documents(text(part, "manifest")));
    // The Secret of an invalid document keeps its placeholders.
    let objects = documents
        .filter(|(_, document)| KIND.is_match(document))
        .flat_map(|(_, document)| parse_document(document).unwrap_or_default());
    let secrets = objects.filter(is_secret);
    secrets.map(|secret| (secret_name(&secret, text(release, "namespace")), secret)).collect()
}

/// Returns the objects in a document of a manifest, unless it is invalid. Those of hooks may lack a name.
pub fn parse_document(document: &str) -> Option<Vec<Value>> {
    let parse = |text: &str| Some(api::schema::parse_yaml(text).ok()?.value);
    Some(match parse(document).or_else(|| parse(&base::config_file::to_strict_yaml(document)?))? {
        Value::Null => Vec::new(),
        list if text(&list, "kind").ends_with("List") && list["items"].is_array() => {
            items(&list, "items").to_vec()
        }
        object => vec![object],
    })
}

pub fn is_secret(object: &Value) -> bool {
    object["kind"] == "Secret" && object["apiVersion"] == "v1"
}
