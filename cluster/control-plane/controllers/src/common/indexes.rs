//! Indexes by owner, by label and by selector. With them a controller reads only the objects that its selector can
//! match, and a changed pod reaches only the objects that can select it.
//!
//! All lookups return candidates: a superset of the result, to which callers apply the whole selector.

use crate::common::objects::{Labels, controller_of, labels, namespace, uid};
use api::selector::{LabelSelector, Operator};
use client::{Cache, Cacheable};
use kube::{Resource, api::ObjectMeta};
use std::sync::Arc;

/// Index of pods and other managed objects by the uid of their controller.
pub const BY_CONTROLLER: &str = "controller";
/// Index of objects without a controller, by namespace.
pub const ORPHANS: &str = "orphans";
/// Index of objects by `NAMESPACE/KEY=VALUE` of each label.
pub(crate) const BY_LABEL: &str = "label";
/// Index of objects by the labels that their selector requires: a prefix tree, see [`selector_values`].
pub(crate) const BY_SELECTOR: &str = "selector";

/// Maximum number of a selector's labels in [`BY_SELECTOR`]. The size of its values grows with the square.
const MAX_SELECTOR_DEPTH: usize = 8;

/// Returns the values of an object in [`ORPHANS`].
pub(crate) fn orphan_values<K: Resource>(object: &K) -> Vec<String> {
    let meta = object.meta();
    controller_of(meta).is_none().then(|| namespace(meta).to_owned()).into_iter().collect()
}

/// Returns the values of an object in [`BY_LABEL`].
pub(crate) fn label_values<K: Resource>(object: &K) -> Vec<String> {
    let meta = object.meta();
    labels(meta).iter().map(|(key, value)| label_value(namespace(meta), key, value)).collect()
}

/// Returns the values in [`BY_SELECTOR`] of an object whose selector requires the labels `required`: every prefix of
/// the sorted labels (`ns/a=1,` and `ns/a=1,b=2,`), and the whole with an end mark (`ns/a=1,b=2,$`).
pub(crate) fn selector_values(meta: &ObjectMeta, required: Option<&Labels>) -> Vec<String> {
    let mut path = format!("{}/", namespace(meta));
    let mut values = Vec::new();
    for (key, value) in required.into_iter().flatten().take(MAX_SELECTOR_DEPTH) {
        path = format!("{path}{key}={value},");
        values.push(path.clone());
    }
    values.push(path + "$");
    values
}

/// Returns the objects of a namespace that `selector` may match, ordered by name. A selector that requires no label
/// value gets the whole namespace.
pub(crate) fn selectable<K: Cacheable>(
    cache: &Cache<K>,
    namespace: &str,
    selector: &LabelSelector,
) -> Vec<Arc<K>> {
    match rarest_label(namespace, selector, &|value| cache.count_by_index(BY_LABEL, value)) {
        Some(values) => cache.by_any_index(values.iter().map(|value| (BY_LABEL, value.as_str()))),
        None => cache.list_in(namespace),
    }
}

/// Returns the objects that `owner` controls or may adopt with `selector`, ordered by name.
pub(crate) fn claimable<K: Cacheable>(
    cache: &Cache<K>,
    owner: &ObjectMeta,
    selector: Option<&LabelSelector>,
) -> Vec<Arc<K>> {
    let space = namespace(owner);
    let count = |value: &str| cache.count_by_index(BY_LABEL, value);
    let rarest = selector.and_then(|selector| rarest_label(space, selector, &count));
    let orphans = cache.count_by_index(ORPHANS, space);
    let mut lookups = vec![(BY_CONTROLLER, uid(owner))];
    match &rarest {
        Some(values) if values.iter().map(|value| count(value)).sum::<usize>() < orphans => {
            lookups.extend(values.iter().map(|value| (BY_LABEL, value.as_str())));
        }
        _ => lookups.push((ORPHANS, space)),
    }
    let mut found = cache.by_any_index(lookups);
    // An owner reference may name a uid of another namespace.
    found.retain(|object| namespace(object.meta()) == space);
    found
}

/// Returns the objects whose selector may match the labels of `selected`.
pub(crate) fn selecting<K: Cacheable>(cache: &Cache<K>, selected: &ObjectMeta) -> Vec<Arc<K>> {
    let values = matching_selectors(selected, &|value| cache.count_by_index(BY_SELECTOR, value) > 0);
    cache.by_any_index(values.iter().map(|value| (BY_SELECTOR, value.as_str())))
}

fn label_value(namespace: &str, key: &str, value: &str) -> String {
    format!("{namespace}/{key}={value}")
}

/// Returns the values in [`BY_LABEL`] of the requirement that the fewest objects meet; `None` if no requirement lists
/// values.
fn rarest_label(
    namespace: &str,
    selector: &LabelSelector,
    count: &dyn Fn(&str) -> usize,
) -> Option<Vec<String>> {
    let listing =
        selector.requirements.iter().filter(|r| matches!(r.operator, Operator::Equals | Operator::In));
    let requirements = listing
        .map(|r| r.values.iter().map(|value| label_value(namespace, &r.key, value)).collect::<Vec<_>>());
    requirements.min_by_key(|values| values.iter().map(|value| count(value)).sum::<usize>())
}

/// Walks the prefix tree of [`BY_SELECTOR`] along the object's labels. Returns the end marks of all paths on the way.
fn matching_selectors(selected: &ObjectMeta, exists: &dyn Fn(&str) -> bool) -> Vec<String> {
    let mut paths = vec![format!("{}/", namespace(selected))];
    for (key, value) in labels(selected) {
        let longer = paths.iter().map(|path| format!("{path}{key}={value},")).filter(|path| exists(path));
        paths.extend(longer.collect::<Vec<_>>());
    }
    paths.into_iter().map(|path| path + "$").collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{common::objects::selector, testing::object};
    use serde_json::json;
    use std::collections::HashSet;

    fn meta(namespace: &str, labels: &str) -> ObjectMeta {
        let pairs = labels.split_whitespace().filter_map(|pair| pair.split_once('='));
        let labels: Labels = pairs.map(|(key, value)| (key.into(), value.into())).collect();
        ObjectMeta { namespace: Some(namespace.into()), labels: Some(labels), ..ObjectMeta::default() }
    }

    #[test]
    fn the_rarest_label_of_a_selector_is_looked_up() {
        let count = |value: &str| if value.starts_with("ns/release=") { 1000 } else { 3 };
        let expression =
            |operator, values: &[&str]| json!([{"key": "tier", "operator": operator, "values": values}]);
        let release = json!({"release": "big"});
        for (requirements, expected) in [
            (json!({"matchLabels": {"release": "big", "web": "x"}}), Some("ns/web=x")),
            (json!({"matchLabels": {"app": "x", "release": "big"}}), Some("ns/app=x")),
            (
                json!({"matchLabels": release, "matchExpressions": expression("In", &["a", "b"])}),
                Some("ns/tier=a ns/tier=b"),
            ),
            (
                json!({"matchLabels": release, "matchExpressions": expression("NotIn", &["a"])}),
                Some("ns/release=big"),
            ),
            (json!({"matchExpressions": expression("Exists", &[])}), None),
            (json!({}), None),
        ] {
            let found = rarest_label("ns", &selector(&object(requirements.clone())).unwrap(), &count);
            assert_eq!(found.map(|values| values.join(" ")).as_deref(), expected, "{requirements}");
        }
    }

    #[test]
    fn labels_reach_only_the_selectors_that_they_meet() {
        let deep = "a=1 b=2 c=3 d=4 e=5 f=6 g=7 h=8 i=9";
        let mut selectors =
            Vec::from(["", "a=1", "a=1 c=3", "a=1 b=9", "b=2 c=3", "c=30", deep].map(String::from));
        selectors.extend((0..1000).map(|number| format!("a=1 name={number}")));
        let values = |labels: &str| {
            let meta = meta("ns", labels);
            selector_values(&meta, meta.labels.as_ref())
        };
        let index: HashSet<String> = selectors.iter().flat_map(|labels| values(labels)).collect();
        for (namespace, labels, expected) in [
            ("ns", "", &[""][..]),
            ("ns", "a=1 b=2 c=3", &["", "a=1", "a=1 c=3", "b=2 c=3"]),
            ("ns", "a=1 name=77 z=0", &["", "a=1", "a=1 name=77"]),
            ("ns", deep, &["", "a=1", "a=1 c=3", "b=2 c=3", deep]),
            ("other", "a=1", &[]),
        ] {
            let ends = matching_selectors(&meta(namespace, labels), &|value| index.contains(value));
            let found =
                selectors.iter().filter(|labels| values(labels).iter().any(|value| ends.contains(value)));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{labels}");
            assert!(ends.len() <= 16, "{ends:?}");
        }
    }
}
