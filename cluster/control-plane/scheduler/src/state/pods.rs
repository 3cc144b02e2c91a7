//! Assigned and assumed pods, with counters: for each distinct selector the matching pods by node, and for each distinct
//! affinity term the pods that have it. A pod is counted when it is added or removed; no decision scans pods.

use super::{
    columns::{NodeCounts, NodeId},
    pod_info::{AffinityTerm, PodInfo},
    selector::{Namespaces, PodSelector, SelectorMap, Token},
};
use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// Number of counters above which those that decisions have not read recently are dropped.
const MAX_COUNTERS: usize = 4096;

/// Pods that match all selectors.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodQuery {
    pub selectors: Vec<PodSelector>,
    pub includes_terminating: bool,
}

impl PodQuery {
    pub fn matches(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        (self.includes_terminating || !pod.is_terminating)
            && self.selectors.iter().all(|selector| pod.matches(selector, namespaces))
    }
}

#[derive(Clone, Debug, Default)]
pub struct PodTable {
    slots: Vec<Option<(NodeId, Arc<PodInfo>)>>,
    unused_slots: Vec<u32>,
    by_uid: HashMap<String, u32>,
    /// Slots of the pods that have each token, for the first count of a query.
    by_token: HashMap<Token, HashSet<u32>>,
    /// Created when a decision first needs them.
    counters: RefCell<Counters>,
    terms: SelectorMap<AffinityTerm, NodeCounts>,
}

#[derive(Clone, Debug, Default)]
struct Counters {
    /// Counts, and the value of `reads` at their last use.
    by_query: SelectorMap<PodQuery, (Arc<NodeCounts>, usize)>,
    reads: usize,
}

impl PodTable {
    /// Returns the node and the pod with this uid.
    pub fn get(&self, uid: &str) -> Option<&(NodeId, Arc<PodInfo>)> {
        self.slots[*self.by_uid.get(uid)? as usize].as_ref()
    }

    pub fn len(&self) -> usize {
        self.by_uid.len()
    }

    /// Returns the number of matching pods on each node.
    pub fn count(&self, query: &PodQuery, namespaces: &Namespaces) -> Arc<NodeCounts> {
        let Counters { by_query, reads } = &mut *self.counters.borrow_mut();
        *reads += 1;
        if let Some((counts, last_read)) = by_query.get_mut(query) {
            *last_read = *reads;
            return counts.clone();
        }
        if by_query.len() >= MAX_COUNTERS {
            by_query.retain(|_, (_, last_read)| *reads - last_read < MAX_COUNTERS / 2);
        }
        let anchor = self.rarest_anchor(&query.selectors);
        let slots: HashSet<u32> =
            anchor.iter().filter_map(|token| self.by_token.get(token)).flatten().copied().collect();
        let mut counts = NodeCounts::default();
        for (node, pod) in slots.into_iter().filter_map(|slot| self.slots[slot as usize].as_ref()) {
            if query.matches(pod, namespaces) {
                counts.add(*node, 1);
            }
        }
        let counts = Arc::new(counts);
        by_query.insert(query.clone(), anchor, (counts.clone(), *reads));
        counts
    }

    /// Returns the terms of these pods that match `pod`, each with the number of pods that have it on each node.
    pub fn terms_matching(
        &self,
        pod: &PodInfo,
        namespaces: &Namespaces,
    ) -> Vec<(Arc<AffinityTerm>, &NodeCounts)> {
        let terms = self.terms.candidates(&pod.tokens).into_iter();
        let matching = terms.filter(|term| pod.matches(&term.selector, namespaces));
        matching.filter_map(|term| self.terms.get(&term).map(|counts| (term, counts))).collect()
    }

    /// Returns the anchor of the selectors that the fewest pods have.
    pub(super) fn rarest_anchor(&self, selectors: &[PodSelector]) -> Vec<Token> {
        let pods = |anchor: &Vec<Token>| -> usize {
            anchor.iter().filter_map(|token| self.by_token.get(token)).map(HashSet::len).sum()
        };
        selectors.iter().flat_map(PodSelector::anchors).min_by_key(pods).unwrap_or_else(|| vec![Token::ANY])
    }

    /// Drops the counters that depend on the labels of namespaces.
    pub(super) fn forget_namespace_selectors(&mut self) {
        let is_independent = |selector: &PodSelector| {
            selector.namespace_selector.as_ref().is_none_or(|labels| labels.is_empty())
        };
        self.counters.get_mut().by_query.retain(|query, _| query.selectors.iter().all(is_independent));
    }

    /// Adds a pod that is not in the table.
    pub(super) fn insert(&mut self, node: NodeId, pod: Arc<PodInfo>, namespaces: &Namespaces) {
        let slot = self.unused_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        self.by_uid.insert(pod.uid().to_owned(), slot);
        for token in &pod.tokens {
            self.by_token.entry(*token).or_default().insert(slot);
        }
        self.update_counts(node, &pod, 1, namespaces);
        self.slots[slot as usize] = Some((node, pod));
    }

    pub(super) fn remove(&mut self, uid: &str, namespaces: &Namespaces) -> Option<(NodeId, Arc<PodInfo>)> {
        let slot = self.by_uid.remove(uid)?;
        let (node, pod) = self.slots[slot as usize].take()?;
        self.unused_slots.push(slot);
        for token in &pod.tokens {
            if self.by_token.get_mut(token).is_some_and(|slots| slots.remove(&slot) && slots.is_empty()) {
                self.by_token.remove(token);
            }
        }
        self.update_counts(node, &pod, -1, namespaces);
        Some((node, pod))
    }

    fn update_counts(&mut self, node: NodeId, pod: &PodInfo, change: i64, namespaces: &Namespaces) {
        let counters = &mut self.counters.get_mut().by_query;
        for query in counters.candidates(&pod.tokens) {
            if query.matches(pod, namespaces)
                && let Some((counts, _)) = counters.get_mut(&query)
            {
                Arc::make_mut(counts).add(node, change);
            }
        }
        for term in &pod.terms {
            if self.terms.get(term).is_none() {
                let anchor = self.rarest_anchor(std::slice::from_ref(&term.selector));
                self.terms.insert(term.clone(), anchor, NodeCounts::default());
            }
            let Some(counts) = self.terms.get_mut(term) else { continue };
            counts.add(node, change);
            if counts.is_empty() {
                self.terms.remove(term);
            }
        }
    }
}
