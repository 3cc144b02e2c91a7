//! Selectors of pods, and the index that finds the selectors of a pod without trying all of them.

use api::selector::{LabelSelector, Operator, Requirement};
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1 as meta};
use kube::ResourceExt;
use std::{
    collections::{BTreeMap, HashMap},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

pub type Labels = BTreeMap<String, String>;
/// Labels of each namespace.
pub type Namespaces = HashMap<String, Labels>;

/// Selects pods by namespace and labels.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodSelector {
    pub labels: LabelSelector,
    pub namespaces: Vec<String>,
    /// Selects further namespaces.
    pub namespace_selector: Option<LabelSelector>,
}

impl PodSelector {
    pub fn in_namespace(namespace: &str, labels: LabelSelector) -> Self {
        Self { labels, namespaces: vec![namespace.to_owned()], namespace_selector: None }
    }

    pub fn matches(&self, namespace: &str, labels: &Labels, namespaces: &Namespaces) -> bool {
        let selects_namespace = |selector: &LabelSelector| {
            selector.matches_labels(namespaces.get(namespace).unwrap_or(&Labels::new()))
        };
        (self.namespaces.iter().any(|own| own == namespace)
            || self.namespace_selector.as_ref().is_some_and(selects_namespace))
            && self.labels.matches_labels(labels)
    }

    /// Returns the alternatives to file this selector under: every matching pod has one token of each.
    pub fn anchors(&self) -> impl Iterator<Item = Vec<Token>> {
        let positive = self.labels.requirements.iter().filter(|r| r.operator == Operator::In);
        let by_label = positive.map(|r| r.values.iter().map(|value| Token::new(&r.key, value)).collect());
        let by_namespace = match self.namespace_selector {
            None => self.namespaces.iter().map(|namespace| Token::new("", namespace)).collect(),
            Some(_) => vec![Token::ANY],
        };
        by_label.chain([by_namespace])
    }
}

/// Converts a selector of the API. An absent or invalid one matches nothing.
pub(crate) fn label_selector(selector: Option<&meta::LabelSelector>) -> LabelSelector {
    let nothing = || Requirement::new("", Operator::In, []);
    let Some(selector) = selector else { return LabelSelector { requirements: vec![nothing()] } };
    let mut converted = LabelSelector::from_typed(selector);
    // The indexes look only for `In`.
    for equality in converted.requirements.iter_mut().filter(|r| r.operator == Operator::Equals) {
        equality.operator = Operator::In;
    }
    converted
}

/// Returns the selector that requires these labels.
pub(crate) fn equal_labels<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> LabelSelector {
    let requirements = labels.into_iter().map(|(key, value)| Requirement::new(key, Operator::In, [value]));
    LabelSelector { requirements: requirements.collect() }
}

/// Adds the requirements of `matchLabelKeys` (`In`) or `mismatchLabelKeys` (`NotIn`), with the pod's values.
pub(crate) fn add_label_keys(
    selector: &mut LabelSelector,
    keys: &Option<Vec<String>>,
    operator: Operator,
    pod: &Pod,
) {
    let own = |key: &String| Some(Requirement::new(key, operator, [pod.labels().get(key)?]));
    selector.requirements.extend(keys.iter().flatten().filter_map(own));
}

/// Hash of a label or a namespace. A collision only adds a candidate, which its selector then refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(u64);

impl Token {
    /// Token of all pods.
    pub const ANY: Token = Token(0);

    fn new(key: &str, value: &str) -> Token {
        let mut hasher = DefaultHasher::new();
        (key, value).hash(&mut hasher);
        Token(hasher.finish())
    }

    /// Returns the tokens of a pod.
    pub fn from_pod(pod: &Pod) -> Vec<Token> {
        let namespace = Token::new("", pod.metadata.namespace.as_deref().unwrap_or(""));
        let labels = pod.labels().iter().map(|(key, value)| Token::new(key, value));
        labels.chain([namespace, Token::ANY]).collect()
    }
}

/// Map whose entries stand for selectors. Each is filed under one anchor of its selector.
#[derive(Clone, Debug)]
pub struct SelectorMap<K, V> {
    entries: HashMap<Arc<K>, (Vec<Token>, V)>,
    by_token: HashMap<Token, Vec<Arc<K>>>,
}

impl<K, V> Default for SelectorMap<K, V> {
    fn default() -> Self {
        Self { entries: HashMap::new(), by_token: HashMap::new() }
    }
}

impl<K: Hash + Eq, V> SelectorMap<K, V> {
    pub fn insert(&mut self, key: K, anchor: Vec<Token>, value: V) {
        self.remove(&key);
        let key = Arc::new(key);
        anchor.iter().for_each(|token| self.by_token.entry(*token).or_default().push(key.clone()));
        self.entries.insert(key, (anchor, value));
    }

    pub fn remove(&mut self, key: &K) {
        let Some((key, (anchor, _))) = self.entries.remove_entry(key) else { return };
        for token in anchor {
            let Some(keys) = self.by_token.get_mut(&token) else { continue };
            keys.retain(|other| !Arc::ptr_eq(other, &key));
            if keys.is_empty() {
                self.by_token.remove(&token);
            }
        }
    }

    pub fn retain(&mut self, keep: impl Fn(&K, &V) -> bool) {
        let removed = self.entries.iter().filter(|(key, (_, value))| !keep(key, value));
        let removed: Vec<Arc<K>> = removed.map(|(key, _)| key.clone()).collect();
        removed.iter().for_each(|key| self.remove(key));
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.entries.get_mut(key).map(|(_, value)| value)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the keys whose selectors may match a pod with these tokens, each once.
    pub fn candidates(&self, tokens: &[Token]) -> Vec<Arc<K>> {
        let filed = tokens.iter().filter_map(|token| self.by_token.get(token));
        let mut keys: Vec<Arc<K>> = filed.flatten().cloned().collect();
        keys.sort_unstable_by_key(Arc::as_ptr);
        keys.dedup_by(|a, b| Arc::ptr_eq(a, b));
        keys
    }
}
