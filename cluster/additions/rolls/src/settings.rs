//! Sources that a workload follows, by its annotations and its pod template.

use super::sources::{KINDS, Kind};
use api::accessors::Annotated;
use api::annotations::ROLL_ON_CHANGE;
use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec};
use kube::api::ObjectMeta;
use regex::bytes::{Regex, RegexBuilder};
use std::{collections::BTreeMap, time::Duration};

/// Annotations of Stakater's Reloader. The arrays are by [`Kind`].
const AUTO: &str = "reloader.stakater.com/auto";
const SEARCH: &str = "reloader.stakater.com/search";
const TYPED_AUTO: [&str; 2] = ["configmap.reloader.stakater.com/auto", "secret.reloader.stakater.com/auto"];
const NAMED: [&str; 2] = ["configmap.reloader.stakater.com/reload", "secret.reloader.stakater.com/reload"];
const EXCLUDED: [&str; 2] =
    ["configmaps.exclude.reloader.stakater.com/reload", "secrets.exclude.reloader.stakater.com/reload"];
const PAUSE_PERIOD: &str = "deployment.reloader.stakater.com/pause-period";

/// Maximum number of regular expressions in one annotation, and the size of each in bytes, as text and when compiled.
const MAX_PATTERNS: usize = 16;
const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_BYTES: usize = 128 << 10;

/// Rules of one workload.
#[derive(Debug, Default)]
pub(super) struct Rules {
    /// Set if Trireme's annotation enables the rolls, and not only Reloader's.
    pub is_native: bool,
    /// Time from the first change of a burst to the roll.
    pub pause: Option<Duration>,
    /// Invalid annotations, which have no effect.
    pub problems: Vec<String>,
    by_kind: [KindRules; 2],
}

/// Rules for the sources of one kind.
#[derive(Debug, Default)]
pub(super) struct KindRules {
    /// Followed sources by name.
    pub names: BTreeMap<String, Interest>,
    /// Further sources are followed if their name matches.
    patterns: Vec<Regex>,
    excluded: Vec<String>,
}

/// Conditions under which a source is followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Interest {
    /// Pods start without it, so its creation and deletion are changes.
    pub is_optional: bool,
    /// It is followed only while it has Reloader's annotation `match`.
    pub needs_match: bool,
}

/// Returns whether a workload has any annotation that could enable rolls. Faster than [`Rules::parse`].
pub(super) fn may_ask(meta: &ObjectMeta, template: &PodTemplateSpec) -> bool {
    let has_reloader_rules = |meta: &ObjectMeta| KINDS.iter().any(|kind| has_reloader_rules(meta, *kind));
    meta.annotation(ROLL_ON_CHANGE).is_some()
        || has_reloader_rules(meta)
        || template.metadata.as_ref().is_some_and(has_reloader_rules)
}

fn has_reloader_rules(meta: &ObjectMeta, kind: Kind) -> bool {
    let keys = [AUTO, SEARCH, TYPED_AUTO[kind as usize], NAMED[kind as usize]];
    keys.iter().any(|key| meta.annotation(key).is_some())
}

impl Rules {
    pub fn parse(meta: &ObjectMeta, template: &PodTemplateSpec) -> Self {
        let mut rules = Self::default();
        match rules.flag(meta, ROLL_ON_CHANGE) {
            Some(false) => return rules,
            native => rules.is_native = native.is_some(),
        }
        if let Some(text) = meta.annotation(PAUSE_PERIOD) {
            rules.pause = api::formats::settings::duration(text).ok();
            if rules.pause.is_none() {
                rules.problems.push(format!("{PAUSE_PERIOD} must be a duration such as 5m, not {text:?}"));
            }
        }
        let used = template.spec.as_ref().map(references).unwrap_or_default();
        for kind in KINDS {
            // Reloader reads the annotations of the pod template if the workload has none.
            let from = if has_reloader_rules(meta, kind) {
                meta
            } else {
                template.metadata.as_ref().unwrap_or(meta)
            };
            let [auto, typed, search] =
                [AUTO, TYPED_AUTO[kind as usize], SEARCH].map(|key| rules.flag(from, key) == Some(true));
            let follows_all = rules.is_native || auto || typed;
            let excluded = list(meta, EXCLUDED[kind as usize]).map(str::to_owned).collect();
            let mut own = KindRules { excluded, ..KindRules::default() };
            rules.problems.extend(own.add_named(from, NAMED[kind as usize]));
            for ((_, name), is_optional) in used.iter().filter(|((of, _), _)| *of == kind) {
                let is_followed = follows_all || own.names.contains_key(*name) || own.matches(name);
                if is_followed || search {
                    let interest = Interest { is_optional: *is_optional, needs_match: !is_followed };
                    own.names.insert((*name).to_owned(), interest);
                }
            }
            own.names.retain(|name, _| !own.excluded.contains(name));
            rules.by_kind[kind as usize] = own;
        }
        rules.problems.sort();
        rules.problems.dedup();
        rules
    }

    pub fn of_kind(&self, kind: Kind) -> &KindRules {
        &self.by_kind[kind as usize]
    }

    /// Returns whether the workload follows no source.
    pub fn is_empty(&self) -> bool {
        self.by_kind.iter().all(KindRules::is_empty)
    }

    fn flag(&mut self, meta: &ObjectMeta, key: &str) -> Option<bool> {
        let text = meta.annotation(key)?;
        let parsed = api::formats::settings::switch(text);
        parsed.inspect_err(|error| self.problems.push(format!("{key} {}, not {text:?}", error.reason))).ok()
    }
}

impl KindRules {
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && !self.has_patterns()
    }

    pub fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// Returns whether a regular expression selects the source.
    pub fn matches(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| pattern.is_match(name.as_bytes()))
            && !self.excluded.iter().any(|excluded| excluded == name)
    }

    /// Adds the names and regular expressions of an annotation. Returns the problem with the first invalid one.
    fn add_named(&mut self, meta: &ObjectMeta, key: &str) -> Option<String> {
        let mut problem = None;
        let mut patterns = 0;
        for entry in list(meta, key) {
            if is_object_name(entry) {
                self.names.insert(entry.to_owned(), Interest::default());
                continue;
            }
            patterns += 1;
            if patterns > MAX_PATTERNS || entry.len() > MAX_PATTERN_BYTES {
                return Some(format!(
                    "{key} may have {MAX_PATTERNS} regular expressions of {MAX_PATTERN_BYTES} bytes each"
                ));
            }
            let mut pattern = RegexBuilder::new(&format!("^(?:{entry})$"));
            match pattern.unicode(false).size_limit(MAX_COMPILED_BYTES).build() {
                Ok(pattern) => self.patterns.push(pattern),
                Err(error) => {
                    _ = problem.get_or_insert(format!("{key} has the invalid entry {entry:?}: {error}"))
                }
            }
        }
        problem
    }
}

/// Returns the entries of an annotation that commas separate.
fn list<'a>(meta: &'a ObjectMeta, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    meta.annotation(key).unwrap_or_default().split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// Returns kind and name of each source that the pod refers to, and whether all references to it are optional.
fn references(spec: &PodSpec) -> BTreeMap<(Kind, &str), bool> {
    let mut found: Vec<(Kind, &String, Option<bool>)> = Vec::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        for from in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            found.extend(from.config_map_key_ref.iter().map(|to| (Kind::ConfigMap, &to.name, to.optional)));
            found.extend(from.secret_key_ref.iter().map(|to| (Kind::Secret, &to.name, to.optional)));
        }
        for from in container.env_from.iter().flatten() {
            found.extend(from.config_map_ref.iter().map(|to| (Kind::ConfigMap, &to.name, to.optional)));
            found.extend(from.secret_ref.iter().map(|to| (Kind::Secret, &to.name, to.optional)));
        }
    }
    for volume in spec.volumes.iter().flatten() {
        found.extend(volume.config_map.iter().map(|to| (Kind::ConfigMap, &to.name, to.optional)));
        found.extend(
            volume.secret.iter().filter_map(|to| Some((Kind::Secret, to.secret_name.as_ref()?, to.optional))),
        );
        for from in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
            found.extend(from.config_map.iter().map(|to| (Kind::ConfigMap, &to.name, to.optional)));
            found.extend(from.secret.iter().map(|to| (Kind::Secret, &to.name, to.optional)));
        }
    }
    // Other names are of no object, and would not be one segment of a request's path.
    found.retain(|(_, name, _)| is_object_name(name));
    let mut sources = BTreeMap::new();
    for (kind, name, optional) in found {
        *sources.entry((kind, name.as_str())).or_insert(true) &= optional == Some(true);
    }
    sources
}

fn is_object_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::object;
    use serde_json::{Value, json};

    fn rules(annotations: &Value, of_template: &Value) -> Rules {
        let env = json!([{ "name": "A", "valueFrom": { "secretKeyRef": { "name": "env", "key": "a" } } }]);
        let projected = json!([{ "secret": { "name": "projected", "optional": true } }]);
        let template = object(json!({ "metadata": { "annotations": of_template }, "spec": {
            "containers": [{ "name": "c", "env": env }],
            "initContainers": [{ "name": "i", "envFrom": [{ "configMapRef": { "name": "init" } }] }],
            "volumes": [{ "name": "a", "configMap": { "name": "volume" } },
                { "name": "b", "projected": { "sources": projected } }],
        } }));
        let meta = object(json!({ "annotations": annotations }));
        let rules = Rules::parse(&meta, &template);
        assert!(rules.is_empty() || may_ask(&meta, &template));
        rules
    }

    /// Returns the followed names, ConfigMaps first. `?`: optional; `!`: only with the annotation `match`.
    fn followed(rules: &Rules) -> String {
        let names = rules.by_kind.iter().flat_map(|of_kind| &of_kind.names).map(|(name, interest)| {
            let sign = |sign, is_set| if is_set { sign } else { "" };
            format!("{name}{}{}", sign("?", interest.is_optional), sign("!", interest.needs_match))
        });
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn annotations_select_the_sources() {
        let none = json!({});
        for (annotations, of_template, expected) in [
            (json!({}), &none, ""),
            (json!({ ROLL_ON_CHANGE: "true" }), &none, "init volume env projected?"),
            (json!({ ROLL_ON_CHANGE: "false", AUTO: "true" }), &none, ""),
            (json!({ AUTO: "True", EXCLUDED[0]: "other, init" }), &none, "volume env projected?"),
            (json!({ AUTO: "false", TYPED_AUTO[1]: "true" }), &none, "env projected?"),
            (json!({ SEARCH: "true", NAMED[0]: "init" }), &none, "init volume! env! projected?!"),
            (json!({ NAMED[0]: "unused, vol.*", NAMED[1]: "en" }), &none, "unused volume en"),
            (json!({}), &json!({ TYPED_AUTO[0]: "true" }), "init volume"),
            (json!({ AUTO: "false" }), &json!({ AUTO: "true" }), ""),
        ] {
            let rules = rules(&annotations, of_template);
            assert_eq!(followed(&rules), expected, "{annotations} {of_template}");
            assert_eq!(rules.problems, [""; 0]);
        }
        let patterns = rules(&json!({ NAMED[1]: r"tls-\d+", EXCLUDED[1]: "tls-2" }), &none);
        let matches =
            ["tls-1", "tls-2", "my-tls-1", "tls-1b"].map(|name| patterns.of_kind(Kind::Secret).matches(name));
        assert_eq!(matches, [true, false, false, false]);
    }

    #[test]
    fn invalid_annotations_are_reported() {
        for (key, value, expected) in [
            (ROLL_ON_CHANGE, "auto", "must be true or false, not \"auto\""),
            (AUTO, "", "must be true or false"),
            (PAUSE_PERIOD, "5", "must be a duration"),
            (NAMED[0], "a,*", "invalid entry \"*\""),
            (NAMED[0], "(a{999}){999}", "size limit"),
            (NAMED[1], &"a+,".repeat(17), "may have 16 regular expressions"),
        ] {
            let problems = rules(&json!({ key: value }), &json!({})).problems;
            assert!(
                matches!(&problems[..], [one] if one.contains(key) && one.contains(expected)),
                "{problems:?}"
            );
        }
    }
}
