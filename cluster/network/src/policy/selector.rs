//! Label selectors that can be keys of a map. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::identity::Labels;

/// Requirements that all have to match; the default matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector(Vec<(String, Test)>);

/// Test of one label's value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Test {
    In(Vec<String>),
    NotIn(Vec<String>),
    Exists,
    DoesNotExist,
}

impl Selector {
    /// Converts a selector of the API. A requirement with an unknown operator matches nothing.
    pub fn from_api(selector: &LabelSelector) -> Self {
        let labels = selector.match_labels.iter().flatten();
        let labels = labels.map(|(key, value)| (key.clone(), Test::In(vec![value.clone()])));
        let expressions = selector.match_expressions.iter().flatten().map(|expression| {
            let values = expression.values.clone().unwrap_or_default();
            let test = match expression.operator.as_str() {
                "In" => Test::In(values),
                "NotIn" => Test::NotIn(values),
                "Exists" => Test::Exists,
                "DoesNotExist" => Test::DoesNotExist,
                _ => Test::In(Vec::new()),
            };
            (expression.key.clone(), test)
        });
        Self(labels.chain(expressions).collect())
    }

    pub fn matches_all(&self) -> bool {
        self.0.is_empty()
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|(key, test)| match (test, labels.get(key)) {
            (Test::In(values), value) => value.is_some_and(|value| values.contains(value)),
            (Test::NotIn(values), value) => !value.is_some_and(|value| values.contains(value)),
            (Test::Exists, value) => value.is_some(),
            (Test::DoesNotExist, value) => value.is_none(),
        })
    }
}
