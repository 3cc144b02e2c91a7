//! Decision about one object, given its owners and its dependents.

use super::graph::Item;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::PropagationPolicy;

/// State of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerState {
    Present,
    /// The owner is being deleted, and waits for its dependents.
    Waiting,
    Absent,
    /// The state cannot be determined; the owner counts as present.
    Unknown,
}

impl OwnerState {
    pub fn from_item(owner: &Item) -> Self {
        if owner.deleting && owner.foreground { Self::Waiting } else { Self::Present }
    }
}

/// Action for an object.
#[derive(Debug, PartialEq)]
pub(crate) enum Action {
    Nothing,
    /// These dependents must be deleted first: reconcile them.
    Reconcile(Vec<String>),
    /// Remove these owner references.
    RemoveOwners(Vec<String>),
    /// Orphan these dependents, then release the object.
    Orphan(Vec<Item>),
    /// No dependent blocks it: reconcile these remaining ones once, then remove the finalizer of foreground deletion.
    FinishForeground(Vec<String>),
    /// The object and its owners wait for each other (a cycle): stop it from blocking them, then delete it.
    Unblock(PropagationPolicy),
    Delete(PropagationPolicy),
}

/// Plans the action for `item`. `owners` may be empty for an item that is being deleted.
pub(crate) fn plan(item: &Item, owners: &[(OwnerReference, OwnerState)], dependents: &[Item]) -> Action {
    if item.deleting {
        return plan_deleting(item, dependents);
    }
    let in_state = |states: &[OwnerState]| -> Vec<String> {
        owners
            .iter()
            .filter(|(_, state)| states.contains(state))
            .map(|(owner, _)| owner.uid.clone())
            .collect()
    };
    let solid = in_state(&[OwnerState::Present, OwnerState::Unknown]);
    let waiting = in_state(&[OwnerState::Waiting]);
    let dangling = in_state(&[OwnerState::Waiting, OwnerState::Absent]);
    if owners.is_empty() || dangling.is_empty() {
        return Action::Nothing;
    }
    if !solid.is_empty() {
        return Action::RemoveOwners(dangling);
    }
    if !waiting.is_empty() && !dependents.is_empty() {
        let is_cycle = dependents.iter().any(|d| d.deleting && d.foreground);
        let policy = PropagationPolicy::Foreground;
        return if is_cycle { Action::Unblock(policy) } else { Action::Delete(policy) };
    }
    Action::Delete(match (item.orphan, item.foreground) {
        (true, _) => PropagationPolicy::Orphan,
        (_, true) => PropagationPolicy::Foreground,
        _ => PropagationPolicy::Background,
    })
}

fn plan_deleting(item: &Item, dependents: &[Item]) -> Action {
    if item.orphan {
        return Action::Orphan(dependents.to_vec());
    }
    if !item.foreground {
        return Action::Nothing;
    }
    let blocks = |dependent: &&Item| {
        dependent.owners.iter().any(|o| o.uid == item.uid && o.block_owner_deletion == Some(true))
    };
    if !dependents.iter().any(|dependent| blocks(&dependent)) {
        let remaining = dependents.iter().filter(|d| !d.deleting);
        return Action::FinishForeground(remaining.map(|d| d.uid.clone()).collect());
    }
    let remaining = dependents.iter().filter(|d| !(d.deleting && d.foreground));
    Action::Reconcile(remaining.map(|d| d.uid.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{common::discovered::Discovered, gc::graph::Graph};
    use kube::core::ApiResource;
    use std::sync::Arc;

    fn item(uid: &str, owners: &[&str]) -> Item {
        let resource = Discovered {
            resource: ApiResource::erase::<k8s_openapi::api::core::v1::ConfigMap>(&()),
            namespaced: true,
            watchable: true,
            deletes_collections: true,
        };
        Item {
            uid: uid.into(),
            resource: Arc::new(resource),
            namespace: "ns".into(),
            name: uid.into(),
            owners: owners.iter().map(|uid| reference(uid)).collect(),
            deleting: false,
            foreground: false,
            orphan: false,
        }
    }

    fn reference(uid: &str) -> OwnerReference {
        OwnerReference { uid: uid.into(), block_owner_deletion: Some(true), ..OwnerReference::default() }
    }

    fn decide(states: &[OwnerState], dependents: &[Item]) -> Action {
        let names = ["a", "b", "c"];
        let owners: Vec<_> = states.iter().zip(names).map(|(state, uid)| (reference(uid), *state)).collect();
        plan(&item("x", &names[..states.len()]), &owners, dependents)
    }

    #[test]
    fn an_object_is_deleted_with_its_last_owner() {
        use OwnerState::*;
        let uids = |list: &[&str]| list.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        for (states, expected) in [
            (&[][..], Action::Nothing),
            (&[Present], Action::Nothing),
            (&[Unknown], Action::Nothing),
            (&[Absent], Action::Delete(PropagationPolicy::Background)),
            (&[Absent, Present], Action::RemoveOwners(uids(&["a"]))),
            (&[Absent, Waiting, Unknown], Action::RemoveOwners(uids(&["a", "b"]))),
            (&[Waiting], Action::Delete(PropagationPolicy::Background)),
        ] {
            assert_eq!(decide(states, &[]), expected, "{states:?}");
        }
        // Its own dependents are deleted first when its owner waits for it.
        assert_eq!(decide(&[Waiting], &[item("y", &["x"])]), Action::Delete(PropagationPolicy::Foreground));
        let cycle = Item { deleting: true, foreground: true, ..item("y", &["x"]) };
        assert_eq!(decide(&[Waiting], &[cycle]), Action::Unblock(PropagationPolicy::Foreground));
    }

    #[test]
    fn objects_that_are_being_deleted() {
        let deleting = Item { deleting: true, ..item("x", &["a"]) };
        let foreground = Item { foreground: true, ..deleting.clone() };
        let orphan = Item { orphan: true, ..deleting.clone() };
        let dependent = item("y", &["x"]);
        let mut loose = item("z", &["x"]);
        loose.owners[0].block_owner_deletion = None;
        assert_eq!(plan(&deleting, &[], std::slice::from_ref(&dependent)), Action::Nothing);
        assert_eq!(plan(&foreground, &[], &[]), Action::FinishForeground(Vec::new()));
        assert_eq!(
            plan(&foreground, &[], std::slice::from_ref(&loose)),
            Action::FinishForeground(vec!["z".into()])
        );
        let both = [dependent.clone(), loose];
        assert_eq!(plan(&foreground, &[], &both), Action::Reconcile(vec!["y".into(), "z".into()]));
        assert_eq!(plan(&orphan, &[], std::slice::from_ref(&dependent)), Action::Orphan(vec![dependent]));
    }

    #[test]
    fn the_graph_returns_affected_objects() {
        let mut graph = Graph::default();
        assert_eq!(graph.insert(item("y", &["x"]), Default::default()), ["y"], "its owner is unknown");
        assert!(graph.insert(item("x", &[]), Default::default()).is_empty());
        assert!(graph.insert(item("x", &[]), Default::default()).is_empty(), "nothing changed");
        let waits = Item { deleting: true, foreground: true, ..item("x", &[]) };
        assert_eq!(graph.insert(waits, Default::default()), ["x"]);
        assert_eq!(graph.remove("y"), ["x"], "the owner waited for it");
        graph.insert(item("z", &["x"]), Default::default());
        assert_eq!(graph.remove("x"), ["z"]);
        assert_eq!(graph.with_unknown_owners(), ["z"]);
    }
}
