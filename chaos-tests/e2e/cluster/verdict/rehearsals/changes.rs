//! Draws one change of an application. Dry runs find one that the API accepts, so nothing is changed yet.

use anyhow::{Context, Result};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use super::super::api::{argument, text, title};
use super::super::applications::{Application, fill_in};
use super::super::breaks::{AllRefused, change_one, delete_one, fields_of, is_free_of_images};
use super::super::fields;
use super::super::lab::Lab;
use super::schemas;

const WORKLOADS: &[&str] = &["Deployment", "StatefulSet"];
const TEMPLATES: &[&str] = &["Deployment", "StatefulSet", "CronJob"];

/// Everyday commands, most of which are harmless: the kinds, and the arguments. `OBJECT` is replaced.
const ROUTINE: [(&[&str], &str); 14] = [
    (WORKLOADS, "scale OBJECT --replicas=2"),
    (WORKLOADS, "rollout restart OBJECT"),
    (TEMPLATES, "set env OBJECT LEVEL=debug"),
    (WORKLOADS, "set resources OBJECT --requests=cpu=5m"),
    (WORKLOADS, r#"patch OBJECT -p {"spec":{"template":{"metadata":{"labels":{"version":"2"}}}}}"#),
    (WORKLOADS, r#"patch OBJECT -p {"spec":{"revisionHistoryLimit":3}}"#),
    (&["CronJob"], r#"patch OBJECT -p {"spec":{"successfulJobsHistoryLimit":5}}"#),
    (&["ConfigMap"], r#"patch OBJECT -p {"data":{"size":"large"}}"#),
    (&["ResourceQuota"], r#"patch OBJECT -p {"spec":{"hard":{"pods":"8"}}}"#),
    (&["Namespace"], "label OBJECT pod-security.kubernetes.io/warn=restricted"),
    (&["Namespace"], "label OBJECT --overwrite pod-security.kubernetes.io/enforce=restricted"),
    (
        &["Role", "ClusterRole"],
        r#"patch OBJECT --type=json -p [{"op":"add","path":"/rules/0/verbs/-","value":"watch"}]"#,
    ),
    (&["NetworkPolicy"], r#"patch OBJECT --type=merge -p {"spec":{"ingress":[{}]}}"#),
    (
        &["Deployment"],
        r#"patch OBJECT --type=merge -p {"spec":{"template":{"spec":{"volumes":[{"name":"data","emptyDir":{}},{"name":"login","emptyDir":{}},{"name":"pages","emptyDir":{}}]}}}}"#,
    ),
];

pub struct Change {
    pub description: String,
    /// Arguments of kubectl.
    pub arguments: Vec<String>,
    /// The objects that the command creates, changes or deletes. A changed one has its new fields.
    pub objects: Vec<Value>,
}

pub fn draw(lab: &Lab, application: &Application, random: &mut StdRng) -> Result<Change> {
    let draw = Draw { lab, namespace: &application.namespace };
    let (written, derived) = (&application.objects, application.derived_objects(lab)?);
    let mut change = match random.random_range(0..100) {
        0..17 => draw.deletion(written, random),
        17..20 => draw.deletion(&derived, random),
        20..47 => draw.spoiled_field(written, |_| true, random),
        47..50 => draw.spoiled_field(&derived, is_free_of_images, random),
        50..62 => draw.further_field(written, random),
        62..75 => draw.further_objects(random),
        75..82 => draw.label_or_annotation(written, random),
        82..96 => draw.routine(written, random),
        _ => draw.unchanged_manifests(written),
    }
    // The chosen objects may allow no change of the chosen sort.
    .or_else(|error| {
        if error.is::<AllRefused>() { draw.spoiled_field(written, |_| true, random) } else { Err(error) }
    })?;
    change.description = format!("{:?}: {}", application.profile, change.description);
    Ok(change)
}

struct Draw<'l> {
    lab: &'l Lab,
    namespace: &'l str,
}

impl Draw<'_> {
    fn deletion(&self, objects: &[Value], random: &mut StdRng) -> Result<Change> {
        let object = delete_one(&self.lab.api.dry_run(), self.namespace, objects, random)?;
        Ok(self.command("delete OBJECT --wait=false", object))
    }

    fn spoiled_field(
        &self,
        objects: &[Value],
        is_wanted: fn(&str) -> bool,
        random: &mut StdRng,
    ) -> Result<Change> {
        // With equal chances for all fields, few changes would hit a small object.
        let is_by_object: bool = random.random();
        self.patch(random, |random| {
            let candidates =
                if is_by_object { std::slice::from_ref(objects.choose(random)?) } else { objects };
            let (object, field) = fields_of(candidates, is_wanted).choose(random)?.clone();
            Some((object, field.spoil(object, random)))
        })
    }

    fn further_field(&self, objects: &[Value], random: &mut StdRng) -> Result<Change> {
        let with_document = |object| Ok((object, self.lab.api.schemas(kind(object), self.namespace)?));
        let candidates = objects.sample(random, 4).map(with_document).collect::<Result<Vec<_>>>()?;
        self.patch(random, |random| {
            let (object, document) = candidates.choose(random)?;
            Some((*object, schemas::addition(document, object, random)?))
        })
    }

    fn patch<'o>(
        &self,
        random: &mut StdRng,
        draw: impl Fn(&mut StdRng) -> Option<(&'o Value, fields::Change)>,
    ) -> Result<Change> {
        let (object, change) = change_one(&self.lab.api.dry_run(), self.namespace, random, draw)?;
        let mut changed = object.clone();
        change.apply(&mut changed).context("the object lacks its own field")?;
        let line = format!("patch OBJECT --type=json --patch-file={}", self.file(&change.to_patch())?);
        Ok(Change { description: format!("{}: {change}", title(object)), ..self.command(&line, &changed) })
    }

    fn further_objects(&self, random: &mut StdRng) -> Result<Change> {
        let manifests = fill_in(include_str!("../manifests/further.yaml"), self.namespace);
        let lists: Vec<Vec<Value>> = serde_saphyr::from_multiple(&manifests)?;
        let objects = lists.choose(random).expect("a list").clone();
        let describe = |object: &Value| format!("{} {:.120}", title(object), object["spec"].to_string());
        let described: Vec<String> = objects.iter().map(describe).collect();
        let description = format!("create {}", described.join(", ").replace(" null", ""));
        Ok(Change { description, arguments: self.apply("apply", &objects)?, objects })
    }

    fn label_or_annotation(&self, objects: &[Value], random: &mut StdRng) -> Result<Change> {
        let line = if random.random() {
            "label OBJECT team=blue"
        } else {
            "annotate OBJECT example.test/contact=blue"
        };
        Ok(self.command(line, objects.choose(random).context("no objects")?))
    }

    fn routine(&self, objects: &[Value], random: &mut StdRng) -> Result<Change> {
        let pairs = ROUTINE.iter().flat_map(|row| objects.iter().map(move |object| (row, object)));
        let pairs: Vec<_> = pairs.filter(|((kinds, _), object)| kinds.contains(&kind(object))).collect();
        let ((_, line), object) = pairs.choose(random).context("no command fits")?;
        Ok(self.command(line, object))
    }

    fn unchanged_manifests(&self, objects: &[Value]) -> Result<Change> {
        let arguments = self.apply("apply --server-side --force-conflicts", objects)?;
        Ok(Change { description: "apply the same manifests again".into(), arguments, objects: Vec::new() })
    }

    fn command(&self, line: &str, object: &Value) -> Change {
        Change {
            description: line.replace("OBJECT", &title(object)),
            arguments: self.arguments(&line.replace("OBJECT", &argument(self.namespace, object))),
            objects: vec![object.clone()],
        }
    }

    fn apply(&self, line: &str, objects: &[Value]) -> Result<Vec<String>> {
        let file = self.file(&json!({"apiVersion": "v1", "kind": "List", "items": objects}))?;
        Ok(self.arguments(&format!("{line} --validate=false -f {file}")))
    }

    fn arguments(&self, line: &str) -> Vec<String> {
        format!("-n {} {line}", self.namespace).split(' ').map(str::to_owned).collect()
    }

    /// Writes the input of the command, and returns its path.
    fn file(&self, content: &Value) -> Result<String> {
        let path = self.lab.cluster().scratch(&format!("{}.json", self.namespace));
        std::fs::write(&path, content.to_string())?;
        Ok(path.display().to_string())
    }
}

fn kind(object: &Value) -> &str {
    text(&object["kind"])
}
