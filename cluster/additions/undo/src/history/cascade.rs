//! Relates deletions to those that they followed from.

use std::collections::{HashMap, HashSet};

use super::entries::{self, Entry};
use registry::encryption::history_key::{HistoryKey, PREFIX};
use registry::storage::{Revision, View};

/// Returns the deletions that followed from `deletion`: the contents of a namespace, the objects of a definition, and
/// dependants, all at any depth. Objects whose history was purged have the entry of the purge.
pub fn cascade(view: &View, deletion: &Entry) -> Vec<Entry> {
    let later = entries::below(view, PREFIX, |_, revision| revision >= deletion.revision());
    let relations: Vec<_> = later.iter().map(Relations::from_entry).collect();
    // A transaction has one entry, so the deletion is the first.
    let mut members = HashSet::from([0]);
    let mut names = HashSet::new();
    let mut found = Vec::new();
    for Link { cause, effect, kind } in links(&relations) {
        let entry = &later[effect];
        let belongs = members.contains(&cause)
            && match kind {
                LinkKind::Owner => true,
                // An entry of release 0.3 does not identify its container.
                LinkKind::Container => {
                    later[cause].successor(view).is_none_or(|next| entry.revision() < next.create_revision)
                }
                LinkKind::Claim => false,
            };
        if belongs && members.insert(effect) && names.insert(entry.key().object) {
            found.push(entry.clone());
        }
    }
    found
}

/// The key of an entry, and the fields that refer to other objects. Missing fields are empty.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Relations<'e> {
    pub key: HistoryKey<'e>,
    pub revision: Revision,
    pub uid: &'e str,
    pub owners: &'e str,
    pub namespace_uid: &'e str,
    /// Revision that created the definition, or 0.
    pub definition: Revision,
    pub claim: &'e str,
}

impl<'e> Relations<'e> {
    pub(super) fn from_entry(entry: &'e Entry) -> Self {
        Self {
            key: entry.key(),
            revision: entry.revision(),
            uid: entry.field(entries::UID),
            owners: entry.field(entries::OWNERS),
            namespace_uid: entry.field(entries::NAMESPACE_UID),
            definition: entry.field(entries::DEFINITION).parse().unwrap_or_default(),
            claim: entry.field(entries::CLAIM),
        }
    }
}

/// Positions of two entries, of which the second followed from the first.
pub(super) struct Link {
    pub cause: usize,
    pub effect: usize,
    pub kind: LinkKind,
}

/// Role of the cause for the object of the effect.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum LinkKind {
    /// Its namespace or definition.
    Container,
    Owner,
    Claim,
}

/// Returns the links between entries, given the oldest first, in the order of their effects.
pub(super) fn links(entries: &[Relations<'_>]) -> Vec<Link> {
    let mut links = Vec::new();
    let mut by_uid: HashMap<&str, usize> = HashMap::with_capacity(entries.len());
    // The last entries of namespaces by (name, ""), and of definitions by (plural, group).
    let mut containers: HashMap<(&str, &str), usize> = HashMap::new();
    for (effect, entry) in entries.iter().enumerate() {
        let key = entry.key;
        if matches!(key.verb, "delete" | "purge") {
            let deleted = |at: &&usize| entries[**at].key.verb == "delete";
            let namespace = match entry.namespace_uid {
                "" => containers.get(&(key.namespace, "")).filter(deleted),
                uid => by_uid.get(uid),
            };
            let definition = containers.get(&(key.resource, key.group)).filter(deleted);
            let definition =
                definition.filter(|at| !key.group.is_empty() && entry.definition < entries[**at].revision);
            let owners = entry.owners.split_whitespace().filter_map(|uid| by_uid.get(uid));
            let owners = owners.filter(|at| ["", key.namespace].contains(&entries[**at].key.namespace));
            let link = |cause: &usize, kind| Link { cause: *cause, effect, kind };
            links.extend(namespace.into_iter().chain(definition).map(|at| link(at, LinkKind::Container)));
            links.extend(owners.map(|at| link(at, LinkKind::Owner)));
            links.extend(by_uid.get(entry.claim).map(|at| link(at, LinkKind::Claim)));
        }
        if !entry.uid.is_empty() {
            by_uid.insert(entry.uid, effect);
        }
        if key.is_for_container() {
            containers.insert(key.name.split_once('.').unwrap_or((key.name, "")), effect);
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_alone_links_only_entries_without_an_identity() {
        let none = Relations::default();
        let table = [
            ("core/namespaces/secrets", Relations { uid: "n", ..none }, None),
            ("core/secrets/secrets/a", Relations { uid: "a", namespace_uid: "n", ..none }, Some(0)),
            ("core/secrets/secrets/b", Relations { namespace_uid: "later", ..none }, None),
            ("core/secrets/secrets/c", none, Some(0)),
            ("core/secrets/other/d", Relations { owners: "a", ..none }, None),
            ("apiextensions.k8s.io/customresourcedefinitions/cats.a.b", none, None),
            ("a.b/cats/e", Relations { uid: "e", definition: 1, ..none }, Some(5)),
            ("a.b/cats/f", Relations { definition: 65, ..none }, None),
            ("core/secrets/other/g", Relations { owners: "x e", ..none }, Some(6)),
        ];
        let keys = table.map(|(object, ..)| format!("{PREFIX}{object}/delete-1-a"));
        let entry = |at: usize| Relations {
            key: HistoryKey::parse(&keys[at]).unwrap(),
            revision: 10 * at as u64,
            ..table[at].1
        };
        let links = links(&(0..table.len()).map(entry).collect::<Vec<_>>());
        for (at, (object, _, cause)) in table.into_iter().enumerate() {
            assert_eq!(links.iter().find(|link| link.effect == at).map(|link| link.cause), cause, "{object}");
        }
    }
}
