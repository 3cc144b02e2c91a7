//! Finds the pods that a selector may match, so that a plan does not compare each policy with each pod. Pure.

use std::collections::HashMap;

use api::selector::{LabelSelector, Operator};

use super::directory::Candidate;

/// Key under which the namespace is indexed like a label. No label has it.
const NAMESPACE: &str = "";

pub struct PodIndex<'a> {
    pub pods: Vec<Candidate<'a>>,
    /// Positions in `pods`, by the key and the value of a label.
    by_label: HashMap<(&'a str, &'a str), Vec<usize>>,
}

impl<'a> PodIndex<'a> {
    pub fn new(pods: Vec<Candidate<'a>>) -> Self {
        let mut by_label = HashMap::<_, Vec<_>>::new();
        for (position, pod) in pods.iter().enumerate() {
            let labels = pod.labels.iter().map(|(key, value)| (key.as_str(), value.as_str()));
            for label in labels.chain([(NAMESPACE, pod.namespace)]) {
                by_label.entry(label).or_default().push(position);
            }
        }
        PodIndex { pods, by_label }
    }

    /// Returns the pods that match, each once. `namespace`: `None` for all.
    pub fn select(&self, namespace: Option<&str>, selector: &LabelSelector) -> Vec<Candidate<'a>> {
        let with_label = |key, value| self.by_label.get(&(key, value)).map_or(&[][..], Vec::as_slice);
        let listing = selector
            .requirements
            .iter()
            .filter(|one| matches!(one.operator, Operator::Equals | Operator::In));
        let choices =
            listing.map(|one| Vec::from_iter(one.values.iter().map(|value| with_label(&one.key, value))));
        let fewest = choices
            .chain(namespace.map(|namespace| vec![with_label(NAMESPACE, namespace)]))
            .min_by_key(|lists| lists.iter().map(|list| list.len()).sum::<usize>());
        let mut pods = match fewest {
            Some(lists) => lists.into_iter().flatten().map(|position| self.pods[*position]).collect(),
            None => self.pods.clone(),
        };
        pods.retain(|pod| {
            namespace.is_none_or(|name| name == pod.namespace) && selector.matches_labels(pod.labels)
        });
        pods
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod_network::identity::Labels;

    #[test]
    fn the_index_selects_the_same_pods_as_the_selector() {
        let labels =
            [&[][..], &[("a", "1")], &[("a", "2"), ("b", "1")], &[("a", "1"), ("b", "")]].map(|pairs| {
                Labels::from_iter(pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())))
            });
        let pod = |number: u8| Candidate {
            namespace: ["x", "y"][usize::from(number / 4)],
            labels: &labels[usize::from(number % 4)],
            address: [10, 0, 0, number].into(),
            ports: &[],
        };
        let index = PodIndex::new((0..8).map(pod).collect());
        for (namespace, selector, expected) in [
            (None, "", "01234567"),
            (Some("y"), "", "4567"),
            (Some("z"), "a=1", ""),
            (Some("x"), "a in (1,2,3)", "123"),
            (None, "a=1,b=", "37"),
            (None, "a!=1", "0246"),
            (Some("y"), "b,a notin (2)", "7"),
        ] {
            let selected = index.select(namespace, &LabelSelector::parse(selector).unwrap());
            let mut numbers = Vec::from_iter(selected.iter().map(|pod| pod.address.to_string().split_off(7)));
            numbers.sort();
            assert_eq!(numbers.concat(), expected, "{namespace:?} {selector}");
        }
    }
}
