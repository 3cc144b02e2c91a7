//! Warnings about fields of built-in kinds that are stored but have no effect.
//!
//! `honoured_fields.txt` lists the other fields of pods, Services and volumes. A test fails for a field that is in neither
//! list, and for one that is in both.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use api::json::Value;
use api::schema::Schema;
use parking_lot::Mutex;

use crate::admission::Attributes;

/// Fields without effect.
struct Ignored {
    /// Kind of the object that has the fields, without its package.
    parent: &'static str,
    fields: &'static [&'static str],
    effect: &'static str,
}

const SELINUX: &str = "no effect: the files of volumes are always relabelled";
const WINDOWS: &str = "no effect: all nodes run Linux";
const VOLUME: &str = "no node can mount this volume: use a CSI driver";

/// Types of volumes that no node supports.
const VOLUMES: &[&str] = &[
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "glusterfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

const IGNORED: &[Ignored] = &[
    Ignored { parent: "PodSecurityContext", fields: &["seLinuxChangePolicy"], effect: SELINUX },
    Ignored { parent: "CSIDriverSpec", fields: &["seLinuxMount"], effect: SELINUX },
    Ignored { parent: "PodSecurityContext", fields: &["windowsOptions"], effect: WINDOWS },
    Ignored { parent: "SecurityContext", fields: &["windowsOptions"], effect: WINDOWS },
    Ignored { parent: "Volume", fields: VOLUMES, effect: VOLUME },
    Ignored {
        parent: "Volume",
        fields: &["gitRepo"],
        effect: "no node can mount this volume: clone the repository in an init container",
    },
    Ignored { parent: "PersistentVolumeSpec", fields: VOLUMES, effect: VOLUME },
];

/// Annotations of pods for the CNI plugin `bandwidth`.
const BANDWIDTH_ANNOTATIONS: [&str; 2] =
    ["kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth"];
const BANDWIDTH: &str = "no effect: the bandwidth of pods is not limited";

/// Returns the effect of a field, if it is ignored.
fn effect_of(parent: &str, field: &str) -> Option<&'static str> {
    let mut rows = IGNORED.iter().filter(|row| row.parent == parent && row.fields.contains(&field));
    rows.next().map(|row| row.effect)
}

/// Path to an ignored field of one kind.
struct Path {
    steps: Vec<Step>,
    effect: &'static str,
}

#[derive(Clone, PartialEq, Eq)]
enum Step {
    Field(Arc<str>),
    /// One value of a map.
    Key(&'static str),
    /// Every item of a list, or every value of a map.
    Each,
}

type PathsByKind = HashMap<&'static str, Arc<[Path]>>;

/// Paths of all ignored fields, by the name of a kind's definition.
static PATHS: LazyLock<Mutex<PathsByKind>> = LazyLock::new(Mutex::default);

/// Adds a `Warning` header for each ignored field that the object has and `old` did not.
pub(crate) fn warn(attributes: &Attributes<'_>, object: &Value) {
    let Some(notes) = attributes.notes() else { return };
    if attributes.resource().custom.is_some() || !attributes.subresource().is_empty() {
        return;
    }
    for path in paths_of(&attributes.resource().schema()).iter() {
        if let Some(found) = path.find(object)
            && attributes.old.is_none_or(|old| path.find(old).is_none())
        {
            notes.warn(format!("{found}: {}", path.effect));
        }
    }
}

fn paths_of(schema: &Schema) -> Arc<[Path]> {
    let mut known = PATHS.lock();
    known.entry(schema.name).or_insert_with(|| collect(schema).into()).clone()
}

/// Returns the paths of all ignored fields below a schema.
fn collect(schema: &Schema) -> Vec<Path> {
    let mut found = Vec::new();
    visit(schema, &mut Vec::new(), &mut Vec::new(), &mut |schema, steps| {
        for field in &schema.properties {
            if let Some(effect) = effect_of(short_name(schema), &field.name) {
                let last = Step::Field(field.name.clone());
                found.push(Path { steps: steps.iter().cloned().chain([last]).collect(), effect });
            }
        }
        if matches!(short_name(schema), "Pod" | "PodTemplateSpec") {
            for key in BANDWIDTH_ANNOTATIONS {
                let last =
                    [Step::Field("metadata".into()), Step::Field("annotations".into()), Step::Key(key)];
                found.push(Path { steps: steps.iter().cloned().chain(last).collect(), effect: BANDWIDTH });
            }
        }
    });
    found
}

/// Calls `found` for a schema and all below it, with the path to each; not for those below ignored fields. A recursive
/// definition is visited once per path.
fn visit<'a>(
    schema: &'a Schema,
    steps: &mut Vec<Step>,
    parents: &mut Vec<&'a str>,
    found: &mut impl FnMut(&'a Schema, &[Step]),
) {
    if !schema.name.is_empty() && parents.contains(&schema.name) {
        return;
    }
    found(schema, steps);
    parents.push(schema.name);
    let fields =
        schema.properties.iter().filter(|field| effect_of(short_name(schema), &field.name).is_none());
    let fields = fields.map(|field| (Step::Field(field.name.clone()), &field.link));
    let each = schema.items.iter().chain(&schema.additional).map(|link| (Step::Each, link));
    for (step, link) in fields.chain(each) {
        steps.push(step);
        visit(link.get(), steps, parents, found);
        steps.pop();
    }
    parents.pop();
}

/// Returns the name of a definition without its package, such as `PodSpec`.
fn short_name(schema: &Schema) -> &str {
    schema.name.rsplit('.').next().unwrap_or_default()
}

impl Path {
    /// Returns the path to the first value of this field that is set.
    fn find(&self, object: &Value) -> Option<String> {
        find(object, &self.steps)
    }
}

/// Builds the path only for a value that was found: most objects have none.
fn find(value: &Value, steps: &[Step]) -> Option<String> {
    let Some((step, rest)) = steps.split_first() else { return is_set(value).then(String::new) };
    match (step, value) {
        (Step::Field(name), _) => {
            let path = find(value.get(&**name)?, rest)?;
            let dot = if path.is_empty() || path.starts_with('[') { "" } else { "." };
            Some(format!("{name}{dot}{path}"))
        }
        (Step::Key(key), _) => Some(in_brackets(key, &find(value.get(*key)?, rest)?)),
        (Step::Each, Value::Array(items)) => {
            items.iter().enumerate().find_map(|(index, item)| Some(in_brackets(&index, &find(item, rest)?)))
        }
        (Step::Each, Value::Object(values)) => {
            values.iter().find_map(|(key, value)| Some(in_brackets(key, &find(value, rest)?)))
        }
        (Step::Each, _) => None,
    }
}

fn in_brackets(key: &dyn std::fmt::Display, path: &str) -> String {
    let dot = if path.is_empty() || path.starts_with('[') { "" } else { "." };
    format!("[{key}]{dot}{path}")
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(set) => *set,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Number(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use api::json::json;
    use api::schema;

    use super::*;

    /// Specifications whose fields must all be listed.
    const ROOTS: [(&str, &str, &str, &[&str]); 10] = [
        ("", "v1", "Pod", &["spec"]),
        ("", "v1", "Service", &["spec"]),
        ("", "v1", "PersistentVolume", &["spec"]),
        ("", "v1", "PersistentVolumeClaim", &["spec"]),
        ("", "v1", "ResourceQuota", &["spec"]),
        ("", "v1", "LimitRange", &["spec"]),
        ("policy", "v1", "PodDisruptionBudget", &["spec"]),
        ("storage.k8s.io", "v1", "StorageClass", &[]),
        ("storage.k8s.io", "v1", "CSIDriver", &["spec"]),
        ("resource.k8s.io", "v1", "DeviceClass", &["spec"]),
    ];

    /// Definitions that every kind has in common, and whose fields are not listed.
    const COMMON: [&str; 2] = [
        "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta",
        "io.k8s.apimachinery.pkg.apis.meta.v1.LabelSelector",
    ];

    /// Returns all fields below the roots, as `PodSpec.containers`.
    fn all_fields() -> BTreeSet<String> {
        let mut fields = BTreeSet::new();
        for (group, version, kind, path) in ROOTS {
            let root = schema::builtin(group, version, kind).expect("a built-in kind");
            let root = root.at(path).expect("its specification");
            visit(root, &mut Vec::new(), &mut COMMON.to_vec(), &mut |schema, _| {
                let names =
                    schema.properties.iter().map(|field| format!("{}.{}", short_name(schema), field.name));
                fields.extend(names.filter(|_| !schema.name.is_empty()));
            });
        }
        fields
    }

    #[test]
    fn every_field_is_honoured_or_ignored_with_a_warning() {
        let lines = include_str!("honoured_fields.txt").lines().filter(|line| !line.starts_with('#'));
        let honoured: BTreeSet<String> = lines
            .filter_map(|line| line.split_once(": "))
            .flat_map(|(parent, fields)| fields.split(' ').map(move |field| format!("{parent}.{field}")))
            .collect();
        let ignored: BTreeSet<String> = IGNORED
            .iter()
            .flat_map(|row| row.fields.iter().map(|field| format!("{}.{field}", row.parent)))
            .collect();
        let all = all_fields();
        let listed: BTreeSet<String> = honoured.union(&ignored).cloned().collect();
        assert_eq!(
            honoured.intersection(&ignored).collect::<Vec<_>>(),
            Vec::<&String>::new(),
            "in both lists"
        );
        assert_eq!(all.difference(&listed).collect::<Vec<_>>(), Vec::<&String>::new(), "in neither list");
        assert_eq!(listed.difference(&all).collect::<Vec<_>>(), Vec::<&String>::new(), "no such field");
    }

    #[test]
    fn the_documentation_names_all_ignored_fields() {
        let page = include_str!("../../../../../../docs/reference/limits.md");
        let fields = IGNORED.iter().flat_map(|row| row.fields).chain(&BANDWIDTH_ANNOTATIONS);
        let missing: Vec<_> = fields.filter(|field| !page.contains(&format!("`{field}`"))).collect();
        assert_eq!(missing, Vec::<&&str>::new());
    }

    #[test]
    fn bandwidth_annotations_are_found_on_pods_and_their_templates() {
        let annotated = |key: &str| json!({"metadata": {"annotations": {key: "1M"}}});
        let found = |group: &str, kind: &str, object: Value| -> Vec<String> {
            let schema = schema::builtin(group, "v1", kind).expect("a built-in kind");
            collect(&schema).iter().filter_map(|path| path.find(&object)).collect()
        };
        for key in ["kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth"] {
            assert_eq!(found("", "Pod", annotated(key)), [format!("metadata.annotations[{key}]")]);
            let deployment = json!({"spec": {"template": annotated(key)}});
            let expected = format!("spec.template.metadata.annotations[{key}]");
            assert_eq!(found("apps", "Deployment", deployment), [expected]);
            assert!(found("apps", "Deployment", annotated(key)).is_empty());
        }
        assert!(found("", "Pod", annotated("example.com/bandwidth")).is_empty());
    }

    #[test]
    fn ignored_fields_are_found_at_any_depth() {
        let schema = schema::builtin("apps", "v1", "Deployment").expect("a built-in kind");
        let containers = json!([{"name": "a"}, {"name": "b", "securityContext": {"windowsOptions": {"runAsUserName": "u"}}}]);
        let object = json!({"spec": {"template": {"spec": {"containers": containers}}}});
        let found: Vec<String> = collect(&schema).iter().filter_map(|path| path.find(&object)).collect();
        assert_eq!(found, ["spec.template.spec.containers[1].securityContext.windowsOptions"]);
        assert!(collect(&schema).iter().all(|path| path.find(&json!({"spec": {}})).is_none()));
    }
}
