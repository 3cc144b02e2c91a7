//! Checks the string paths with which all crates address objects against the schemas. A misspelt one compiles, reads as
//! absent, and so disables a rule.
//!
//! A path must exist in some built-in kind: from its root if it begins with `spec`, `status` or `metadata`, or else
//! from any field.

use std::collections::HashSet;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use api::schema::{Schema, Type};
use kinds::ResourceSet;
use regex::Regex;

/// Calls of the functions in `api::json`, and of those that pass a path to them.
const ACCESSOR: &str = r#"\b(?:get|get_mut|text|texts|int|flag|has|items|items_mut|members|ensure|set|set_default|set_text|remove|copy|text_cell|int_cell|immutable|present|non_negative|positive|in_range|positive_quantity)\((?:[^()"]|\([^()"]*\))*,\s*"([a-z][\w.]*)""#;
/// Any string that is a path from the root, as in tables, field selectors and errors.
const LITERAL: &str = r#""((?:spec|status|metadata)\.[\w.\[\]{}]*[\w\]])""#;
/// Indexes such as `object["spec"]["replicas"]`.
const INDEXES: &str = r#"(?:^|[^\]])((?:\["(?:spec|status|metadata)"\])(?:\["\w+"\])+)"#;

/// Paths that no built-in kind has, by the end of their file's path.
const EXCEPTIONS: &[(&str, &[&str])] = &[
    // Kubernetes' errors name these fields.
    ("definitions/storage/csi.rs", &["spec.attachedRequired"]),
    (
        "custom_resource_definition/mod.rs",
        &["spec.conversion.conversionReviewVersions", "spec.conversion.webhookClientConfig"],
    ),
    ("custom_resource_definition/versions.rs", &["spec.version"]),
    ("definitions/namespace.rs", &["status.Phase"]),
    ("definitions/node.rs", &["metadata.taints", "metadata.nodeSwapStatus.capacity"]),
    ("pod_certificate_request/status.rs", &["status.conditions.[{i}]"]),
    ("service/validate.rs", &["spec.LoadBalancerSourceRanges"]),
    ("definitions/storage/volume_spec.rs", &["spec.persistentvolumesource"]),
    // An old name in field selectors.
    ("api/src/resource/mod.rs", &["spec.host"]),
    ("pod_spec/references.rs", &["spec.host"]),
    // ConversionReview, and the Gateway API.
    ("api/src/writes/conversion.rs", &["request.desiredAPIVersion", "request.uid"]),
    (
        "gateway-controller/src/plan/classes.rs",
        &["spec.controllerName", "spec.gatewayClassName", "spec.parametersRef"],
    ),
    ("gateway-controller/src/plan/routes.rs", &["spec.parentRefs"]),
    ("local/src/chaos/probes.rs", &["spec.parentRefs"]),
    (
        "cause/route/gateway.rs",
        &["spec.gatewayClassName", "spec.listeners", "spec.parentRefs", "status.listeners", "status.parents"],
    ),
    ("rehearse/src/findings/routes.rs", &["backendRefs", "matches", "spec.hostnames", "spec.parentRefs"]),
    // Also the `clusters` of a kubeconfig.
    ("rehearse/src/process/isolation/known.rs", &["clusters", "spec.hostnames", "spec.listeners"]),
    ("status/urls.rs", &["spec.hostnames", "spec.listeners", "spec.parentRefs"]),
    ("proxy_wait/gateways.rs", &["spec.from"]),
    // A Plan of system-upgrade-controller.
    ("upgrade/plan.rs", &["status.latestVersion"]),
    // Status, and the metadata of lists.
    ("why/src/reader.rs", &["metadata.continue"]),
    ("why/src/snapshot/fetch.rs", &["metadata.continue"]),
    // Discovery and tables.
    (
        "rehearse/src/original/live/mod.rs",
        &["gitVersion", "groupVersion", "metadata.continue", "metadata.remainingItemCount"],
    ),
    ("rehearse/src/copy/apis.rs", &["groupVersion"]),
    ("rehearse/src/original/secrets.rs", &["object.metadata"]),
    // Helm's releases, Argo CD's Applications, Flux's HelmReleases, and saved copies.
    ("rehearse/src/original/helm.rs", &["hooks", "manifest"]),
    ("rehearse/src/original/saved/mask.rs", &["files", "metadata.dependencies", "templates"]),
    (
        "rehearse/src/original/saved/records.rs",
        &["hooks", "manifest", "spec.source.helm", "spec.sources", "spec.values"],
    ),
    ("rehearse/src/original/saved/mod.rs", &["objects"]),
    // Certificates of cert-manager, and ExternalSecrets.
    ("rehearse/src/simulation/operators.rs", &["spec.secretName", "spec.target.name"]),
    // VolumeSnapshots.
    ("undo/src/restore/prepare.rs", &["status.boundVolumeSnapshotContentName"]),
    // Not paths.
    ("backup/src/record.rs", &["status.json"]),
    ("volumes/src/migration.rs", &["status.json"]),
];

/// Parts of the paths of the files that read or write the history and the state of kept data.
const HISTORY_FILES: [&str; 2] = ["/history", "undo/src/"];
/// Members of those documents. Below `before` and `after`, they have objects.
const HISTORY_MEMBERS: &[&str] = &[
    "after",
    "before",
    "client",
    "contents",
    "contents.persistentvolumeclaims",
    "copyProblem",
    "earlierNamespace",
    "erased",
    "expires",
    "gapAfter",
    "inPlace",
    "incomplete",
    "keepsData",
    "keptAfterDeletion",
    "managers",
    "namespaceUid",
    "reach.since",
    "reach.trimmed",
    "remaining",
    "replaced",
    "trimmed",
    "unreadable",
    "withheld",
];

fn is_of_history(file: &str, path: &str) -> bool {
    let in_object = path.strip_prefix("before.").or(path.strip_prefix("after."));
    HISTORY_FILES.iter().any(|part| file.contains(part))
        && (HISTORY_MEMBERS.contains(&path) || in_object.is_some_and(exists))
}

struct Schemas {
    kinds: Vec<Arc<Schema>>,
    all: Vec<Arc<Schema>>,
}

static SCHEMAS: LazyLock<Schemas> = LazyLock::new(|| {
    let mut kinds: Vec<_> = ResourceSet::builtin().iter().map(|resource| resource.schema()).collect();
    let subresources =
        [("autoscaling", "Scale"), ("policy", "Eviction"), ("authentication.k8s.io", "TokenRequest")];
    kinds.extend(subresources.map(|(group, kind)| api::schema::builtin(group, "v1", kind).expect(kind)));
    let mut all = Vec::new();
    let mut open = kinds.clone();
    let mut seen = HashSet::new();
    while let Some(schema) = open.pop() {
        if seen.insert(Arc::as_ptr(&schema)) {
            let links = schema
                .properties
                .iter()
                .map(|field| &field.link)
                .chain(&schema.items)
                .chain(&schema.additional);
            open.extend(links.map(|link| link.get().clone()));
            all.push(schema);
        }
    }
    Schemas { kinds, all }
});

fn has(schema: &Schema, segments: &[&str]) -> bool {
    let Some((first, rest)) = segments.split_first() else { return true };
    match (schema.field(first), &schema.items, &schema.additional) {
        (Some(field), ..) => has(field.link.get(), rest),
        (_, Some(items), _) => has(items.get(), segments),
        // Keys of maps, such as labels, may contain dots.
        (_, _, Some(_)) => true,
        _ => schema.kind == Type::Any || schema.preserve_unknown,
    }
}

fn exists(path: &str) -> bool {
    let segments = path.split('.').filter(|segment| *segment != "[]");
    let segments: Vec<&str> = segments.map(|segment| segment.split('[').next().unwrap()).collect();
    let segments =
        &segments[..segments.iter().position(|segment| segment.contains('{')).unwrap_or(segments.len())];
    let is_rooted = matches!(segments, ["spec" | "status" | "metadata", _, ..]);
    let starts = if is_rooted { &SCHEMAS.kinds } else { &SCHEMAS.all };
    starts.iter().any(|schema| schema.field(segments[0]).is_some() && has(schema, segments))
}

fn paths_in(source: &str) -> Vec<String> {
    static PATTERNS: LazyLock<[Regex; 3]> =
        LazyLock::new(|| [ACCESSOR, LITERAL, INDEXES].map(|text| Regex::new(text).unwrap()));
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    // Other crates have functions of the same names.
    static ACCESSORS: LazyLock<Regex> = LazyLock::new(|| {
        let names = "get|get_mut|text|texts|int|flag|has|items|items_mut|members|ensure|set|set_default|set_text|remove|copy";
        Regex::new(&format!(r"\bjson::(\*|(\{{[^}}]*)?\b({names})\b)")).unwrap()
    });
    let has_accessors = ACCESSORS.is_match(code);
    let found =
        PATTERNS[usize::from(!has_accessors)..].iter().flat_map(|pattern| pattern.captures_iter(code));
    found.map(|found| found[1].replace("\"][\"", ".").replace("[\"", "").replace("\"]", "")).collect()
}

fn sources(dir: &Path, found: &mut Vec<(String, String)>) {
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.file_stem().unwrap().to_str().unwrap().ends_with("tests") {
            continue;
        } else if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push((path.display().to_string(), std::fs::read_to_string(&path).unwrap()));
        }
    }
}

#[test]
fn string_paths_exist_in_the_schemas() {
    let mut files = Vec::new();
    ["cluster", "src"].iter().for_each(|dir| sources(&test_support::root().join(dir), &mut files));
    let mut checked = 0;
    let mut unknown = std::collections::BTreeSet::new();
    for (file, source) in &files {
        let allowed = EXCEPTIONS.iter().filter(|(end, _)| file.ends_with(end)).flat_map(|(_, paths)| *paths);
        let allowed: Vec<&str> = allowed.copied().collect();
        let paths = paths_in(source);
        assert!(
            allowed.iter().all(|path| paths.iter().any(|used| used == path)),
            "{file} has an unused exception"
        );
        checked += paths.len();
        let wrong = paths
            .iter()
            .filter(|path| !exists(path) && !is_of_history(file, path) && !allowed.contains(&path.as_str()));
        unknown.extend(wrong.map(|path| format!("{file}: {path}")));
    }
    assert!(checked > 1500, "only {checked} paths were found");
    assert!(unknown.is_empty(), "in no schema; correct them, or add them to EXCEPTIONS: {unknown:#?}");
}

#[test]
fn misspelt_paths_are_found() {
    let source = r#"use api::json::*; get(budget, "spec.minAvailble"); text(&first(pod), "imag"); pod["spec"]["nodename"];
        int(budget, "spec.minAvailable"); has(container, "securityContext.privileged"); "metadata.labels.a.b""#;
    let unknown: HashSet<_> = paths_in(source).into_iter().filter(|path| !exists(path)).collect();
    assert_eq!(unknown, ["spec.minAvailble", "imag", "spec.nodename"].map(String::from).into());
}
