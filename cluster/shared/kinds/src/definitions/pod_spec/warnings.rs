//! Warnings about valid pods with deprecated or probably unintended values.

use std::collections::{HashMap, HashSet};

use super::super::warn;
use super::container_list::with_paths;
use super::profiles::{APP_ARMOR_OF_CONTAINER, SECCOMP_OF_CONTAINER, SECCOMP_OF_POD};
use super::{PREFERRED, REQUIRED};
use api::json::{Value, get, has, int, items, text};

/// Annotations without effect.
const ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];

/// Deprecated volume types: field, name in the warning, and since when.
pub const VOLUMES: [(&str, &str, &str); 9] = [
    ("photonPersistentDisk", "photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "storageOS", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// Maximum files of a volume that are compared with each other.
const MOST_COMPARED: usize = 1000;
/// Maximum warnings; a response has room for fewer.
const MOST_FOUND: usize = 100;

const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";

/// Returns warnings about a new workload, or one whose spec changed. Its template is at `path`.
pub fn of_template(object: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    let generation = |o: &Value| int(o, "metadata.generation");
    match old {
        Some(old) if generation(old) == generation(object) => Vec::new(),
        _ => warnings(get(object, path), &format!("{path}.")),
    }
}

/// Like [`of_template`], for a workload whose name is a prefix of its pods' names.
pub fn of_workload(object: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    let mut found = Vec::new();
    if old.is_none() {
        warn::pod_names(object, "Pod names and hostnames", &mut found);
    }
    found.extend(of_template(object, old, path));
    found
}

/// Returns the warnings about a pod or template. `path` is its path: empty, or `spec.template.`.
pub fn warnings(pod: &Value, path: &str) -> Vec<String> {
    let mut found = Vec::new();
    let spec = get(pod, "spec");
    let at = format!("{path}spec");
    labels_of_nodes(spec, &at, &mut found);
    warn::annotations(pod, path, &ANNOTATIONS, &mut found);
    for (i, volume) in items(spec, "volumes").iter().enumerate() {
        let at = format!("{at}.volumes[{i}]");
        for (_, name, words) in VOLUMES.iter().filter(|(field, ..)| has(volume, field)) {
            found.push(format!("{at}.{name}: {words}"));
        }
        if has(volume, "ephemeral") {
            let claim = get(volume, "ephemeral.volumeClaimTemplate.spec");
            warn::claim_spec(claim, &format!("{at}.ephemeral.volumeClaimTemplate.spec"), &mut found);
        }
    }
    for volume in items(spec, "volumes") {
        overlaps(volume, &mut found);
    }
    repeated(spec, &at, &mut found);
    for name in ["memory", "ephemeral-storage"] {
        warn::fraction(get(spec, "overhead"), name, &format!("{at}.overhead"), &mut found);
    }
    profiles(pod, path, &mut found);
    let containers: Vec<_> = with_paths(spec, &at).collect();
    for (container, at) in &containers {
        for name in ["memory", "ephemeral-storage"] {
            for list in ["limits", "requests"] {
                let amounts = get(get(container, "resources"), list);
                warn::fraction(amounts, name, &format!("{at}.resources.{list}"), &mut found);
            }
        }
        environment(container, at, &mut found);
    }
    ports(&containers, &mut found);
    if int(spec, "terminationGracePeriodSeconds").is_some_and(|s| s < 0) {
        found.push(format!(
            "{at}.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1"
        ));
    }
    affinity(spec, &at, &mut found);
    for (i, server) in items(spec, "dnsConfig.nameservers").iter().enumerate() {
        let at = format!("{at}.dnsConfig.nameservers[{i}]");
        warn::ip(&at, server.as_str().unwrap_or_default(), &mut found);
    }
    for (i, alias) in items(spec, "hostAliases").iter().enumerate() {
        warn::ip(&format!("{at}.hostAliases[{i}].ip"), text(alias, "ip"), &mut found);
    }
    found
}

fn labels_of_nodes(spec: &Value, path: &str, found: &mut Vec<String>) {
    warn::node_labels(get(spec, "nodeSelector"), |key| format!("{path}.nodeSelector[{key}]"), found);
    let affinity = get(spec, "affinity.nodeAffinity");
    let at = format!("{path}.affinity.nodeAffinity");
    let terms = items(get(affinity, REQUIRED), "nodeSelectorTerms");
    warn::node_selector(terms, &format!("{at}.{REQUIRED}.nodeSelectorTerms"), found);
    for (i, term) in items(affinity, PREFERRED).iter().enumerate() {
        let at = format!("{at}.{PREFERRED}[{i}].preference.matchExpressions");
        warn::requirements(items(term, "preference.matchExpressions"), &at, true, found);
    }
    for (i, spread) in items(spec, "topologySpreadConstraints").iter().enumerate() {
        let at = format!("{path}.topologySpreadConstraints[{i}]");
        let key = text(spread, "topologyKey");
        if let Some(words) = warn::node_label(key) {
            found.push(format!("{at}.topologyKey: {key} is {words}"));
        }
        if !has(spread, "labelSelector") {
            found.push(format!("{at}.labelSelector: {NO_SELECTOR}"));
        }
    }
}

fn affinity(spec: &Value, path: &str, found: &mut Vec<String>) {
    for kind in ["podAffinity", "podAntiAffinity"].into_iter().filter(|_| has(spec, "affinity")) {
        for (list, term) in [
            ("requiredDuringSchedulingIgnoredDuringExecution", ""),
            ("preferredDuringSchedulingIgnoredDuringExecution", "podAffinityTerm."),
        ] {
            for (i, of) in items(get(spec, &format!("affinity.{kind}")), list).iter().enumerate() {
                let field = format!("{term}labelSelector");
                if !has(of, &field) {
                    found.push(format!("{path}.affinity.{kind}.{list}[{i}].{field}: {NO_SELECTOR}"));
                }
            }
        }
    }
}

/// Warns about duplicate items, of which only one takes effect.
fn repeated(spec: &Value, path: &str, found: &mut Vec<String>) {
    for (list, field) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = HashSet::new();
        for (i, item) in items(spec, list).iter().enumerate() {
            let value = text(item, field);
            if !seen.insert(value) {
                found.push(format!("{path}.{list}[{i}].{field}: duplicate {field} {value:?}"));
            }
        }
    }
    for (i, secret) in items(spec, "imagePullSecrets").iter().enumerate() {
        if text(secret, "name").is_empty() {
            found.push(format!("{path}.imagePullSecrets[{i}].name: invalid empty name \"\""));
        }
    }
}

/// Warns about annotations that were replaced by fields, if the fields are not set.
fn profiles(pod: &Value, path: &str, found: &mut Vec<String>) {
    let spec = get(pod, "spec");
    let annotations = get(pod, "metadata.annotations");
    if annotations.is_null() {
        return;
    }
    let mut say = |key: &str, words: &str| {
        if annotations.get(key).is_some() {
            found.push(format!("{path}metadata.annotations[{key}]: {words}"));
        }
    };
    const SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    if !has(spec, "securityContext.seccompProfile") {
        say(SECCOMP_OF_POD, SECCOMP);
    }
    for (container, _) in with_paths(spec, "") {
        let name = text(container, "name");
        if !has(container, "securityContext.seccompProfile") {
            say(&format!("{SECCOMP_OF_CONTAINER}{name}"), SECCOMP);
        }
        // For a pod itself the annotation sets the field.
        let is_template = !path.is_empty();
        let set =
            has(container, "securityContext.appArmorProfile") || has(spec, "securityContext.appArmorProfile");
        if is_template && !set {
            let words = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
            say(&format!("{APP_ARMOR_OF_CONTAINER}{name}"), words);
        }
    }
}

fn environment(container: &Value, path: &str, found: &mut Vec<String>) {
    let mut seen = HashSet::new();
    for (i, variable) in items(container, "env").iter().enumerate() {
        let name = text(variable, "name");
        let before = !seen.insert(name);
        // The later value may refer to the earlier one.
        let reference = format!("$({name})");
        let value = text(variable, "value");
        let refers = value.contains(&reference) && value != reference && !has(variable, "valueFrom");
        if before && !refers {
            found.push(format!(
                "{path}.env[{i}]: hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
}

/// Host IP and host port of a port, and its path.
type HostPort<'p> = (&'p str, i64, String);

fn ports(containers: &[(&Value, String)], found: &mut Vec<String>) {
    // Previous ports by number and protocol.
    let mut known: HashMap<(Option<i64>, &str), Vec<HostPort<'_>>> = HashMap::new();
    let mut named: HashMap<&str, String> = HashMap::new();
    let mut repeated = Vec::new();
    for (container, path) in containers {
        for (i, port) in items(container, "ports").iter().enumerate() {
            let at = format!("{path}.ports[{i}]");
            let ip = text(port, "hostIP");
            let number = int(port, "hostPort").unwrap_or_default();
            if !ip.is_empty() && number == 0 {
                let [name, protocol] = ["name", "protocol"].map(|field| text(port, field));
                let inner = int(port, "containerPort").unwrap_or_default();
                found.push(format!(
                    "{at}: hostIP set without hostPort: {{Name:{name} HostPort:0 ContainerPort:{inner} Protocol:{protocol} HostIP:{ip}}}"
                ));
            }
            let same = known.entry((int(port, "containerPort"), text(port, "protocol"))).or_default();
            for (other_ip, other_number, place) in same.iter() {
                let how = if (ip, number) == (*other_ip, *other_number) {
                    "duplicate"
                } else if number == 0 || *other_number == 0 {
                    "overlapping"
                } else if number == *other_number && ip.is_empty() != other_ip.is_empty() {
                    "dangerously ambiguous"
                } else {
                    continue;
                };
                found.push(format!("{at}: {how} port definition with {place}"));
            }
            if same.len() < MOST_FOUND && found.len() < MOST_FOUND {
                same.push((ip, number, at.clone()));
            }
            let name = text(port, "name");
            match named.get(name) {
                Some(first) => repeated.push(format!(
                    "{at}: duplicate port name {name:?} with {first}, services and probes that select ports by name will use {first}"
                )),
                None if name.is_empty() => {}
                None => _ = named.insert(name, at),
            }
        }
    }
    found.extend(repeated);
}

/// Warns about files in a volume with the same path, or with a path below another file.
fn overlaps(volume: &Value, found: &mut Vec<String>) {
    let name = text(volume, "name");
    let kinds = [
        ("configMap", format!("ConfigMap {:?}", text(volume, "configMap.name"))),
        ("secret", format!("Secret {:?}", text(volume, "secret.secretName"))),
        ("downwardAPI", "DownwardAPI".to_owned()),
    ];
    for (field, what) in kinds {
        let paths = items(get(volume, field), "items").iter().map(|item| (text(item, "path"), String::new()));
        collisions(&paths.collect::<Vec<_>>(), name, &what, found);
    }
    let mut paths = Vec::new();
    for source in items(volume, "projected.sources") {
        let given = [
            "configMap",
            "secret",
            "downwardAPI",
            "serviceAccountToken",
            "clusterTrustBundle",
            "podCertificate",
        ];
        let Some(kind) = given.iter().find(|kind| has(source, kind)) else {
            found.push(format!("volume {name:?} (Projected) has no sources provided"));
            continue;
        };
        let of = get(source, kind);
        let items = items(of, "items").iter().map(|item| text(item, "path"));
        match *kind {
            "configMap" => paths.extend(items.map(|p| (p, format!("ConfigMap {:?}", text(of, "name"))))),
            "secret" => paths.extend(items.map(|p| (p, format!("Secret {:?}", text(of, "name"))))),
            "downwardAPI" => paths.extend(items.map(|p| (p, "DownwardAPI".to_owned()))),
            "serviceAccountToken" => paths.push((text(of, "path"), "ServiceAccountToken".to_owned())),
            "clusterTrustBundle" => {
                let named = if has(of, "name") { text(of, "name") } else { text(of, "signerName") };
                paths.push((text(of, "path"), format!("ClusterTrustBundle {named:?}")));
            }
            _ => {
                for (field, word) in [
                    ("certificateChainPath", "chain"),
                    ("keyPath", "key"),
                    ("credentialBundlePath", "credential bundle"),
                ] {
                    paths.push((text(of, field), format!("PodCertificate {word}")));
                }
            }
        }
    }
    collisions(&paths, name, "Projected", found);
}

fn collisions(paths: &[(&str, String)], volume: &str, what: &str, found: &mut Vec<String>) {
    let trimmed = |path: &str| path.trim_end_matches('/').to_owned();
    let shown = |(path, source): &(&str, String)| match source.as_str() {
        "" => format!("{:?}", trimmed(path)),
        source => format!("{:?} ({source})", trimmed(path)),
    };
    let given = paths.iter().filter(|(path, _)| !trimmed(path).is_empty()).take(MOST_COMPARED);
    let given: Vec<_> = given.map(|path| (format!("{}/", trimmed(path.0)), path)).collect();
    for (i, (one, path)) in given.iter().enumerate() {
        for (two, other) in &given[..i] {
            if found.len() >= MOST_FOUND {
                return;
            }
            if one.starts_with(two) || two.starts_with(one) {
                found.push(format!(
                    "volume {volume:?} ({what}): overlapping paths: {} with {}",
                    shown(path),
                    shown(other)
                ));
            }
        }
    }
}
