//! Objects that a deletion would take with it, by the rules of the garbage collector and of the controllers of namespaces,
//! CustomResourceDefinitions and volumes. Pure.
//!
//! The search goes up from an object to its owners, so it reads only those. Each deletion starts from the protected objects of its
//! namespace that have owners; that of a cluster-scoped object starts from those of all namespaces.

use std::collections::{BTreeSet, HashMap};

use api::json::{Value, text, texts};
use api::meta::{ORPHAN, is_deleting};
use kinds::ResourceSet;

use super::rules::{KeyParts, claim_key, owners, reclaiming_claim};

/// Maximum length of a chain of owners. The garbage collector's deletions are checked, too, so a longer one ends there.
const MAX_DEPTH: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Stays,
    /// The deletion takes it. `orphans`: its dependants stay.
    Taken {
        orphans: bool,
    },
    /// It does not exist, or is being deleted anyway.
    Gone,
}

/// Effects of one request.
pub(super) struct Cascade<'a> {
    pub resource_set: &'a ResourceSet,
    /// Returns the object at a store key.
    pub read: &'a dyn Fn(&str) -> Option<Value>,
    /// Store keys of the objects that the request deletes.
    pub targets: &'a BTreeSet<&'a str>,
    /// Returns whether the request orphans the dependants of one of these.
    pub orphans: &'a dyn Fn(&Value) -> bool,
    pub known: Known,
}

/// UIDs and fates of the objects that were read, by store key.
#[derive(Default)]
pub(super) struct Known(HashMap<String, (String, Fate)>);

impl Cascade<'_> {
    /// Returns whether the deletion takes the object at a key.
    pub fn takes(&mut self, key: &str) -> bool {
        self.takes_container(key, 0) || matches!(self.fate(key, None, 0), Fate::Taken { .. })
    }

    /// Returns whether the deletion takes the namespace or the definition of the object at a key, which is not read.
    pub fn takes_container(&mut self, key: &str, depth: usize) -> bool {
        if self.targets.first().is_some_and(|target| !KeyParts::parse(target).namespace.is_empty()) {
            return false;
        }
        let parts = KeyParts::parse(key);
        let namespace = format!("/core/namespaces/{}", parts.namespace);
        let definition = format!("/apiextensions.k8s.io/customresourcedefinitions/{}", parts.resource());
        let containers = [(!parts.namespace.is_empty(), namespace), (parts.group.contains('.'), definition)];
        let mut existing = containers.iter().filter(|(exists, _)| *exists);
        existing.any(|(_, key)| matches!(self.fate(key, None, depth + 1), Fate::Taken { .. }))
    }

    /// Returns the fate of the object at a key; with `uid`, only if it is that one.
    fn fate(&mut self, key: &str, uid: Option<&str>, depth: usize) -> Fate {
        if !self.known.0.contains_key(key) {
            if depth > MAX_DEPTH {
                return Fate::Stays;
            }
            let object = (self.read)(key);
            let own = object.as_ref().map_or("", |object| text(object, "metadata.uid")).to_owned();
            // Objects that own each other keep each other.
            self.known.0.insert(key.to_owned(), (own.clone(), Fate::Stays));
            let fate = object.map_or(Fate::Gone, |object| self.decide(key, &object, depth));
            self.known.0.insert(key.to_owned(), (own, fate));
        }
        let (own, fate) = &self.known.0[key];
        if uid.is_none_or(|uid| uid == own) { *fate } else { Fate::Gone }
    }

    fn decide(&mut self, key: &str, object: &Value, depth: usize) -> Fate {
        if self.targets.contains(key) {
            return Fate::Taken { orphans: (self.orphans)(object) };
        }
        if self.takes_container(key, depth)
            || self.takes_claim(key, object, depth)
            || self.takes_owners(key, object, depth)
        {
            return Fate::Taken { orphans: texts(object, "metadata.finalizers").any(|name| name == ORPHAN) };
        }
        if is_deleting(object) { Fate::Gone } else { Fate::Stays }
    }

    fn takes_claim(&mut self, key: &str, object: &Value, depth: usize) -> bool {
        reclaiming_claim(key, object).is_some_and(|claim| {
            matches!(self.fate(&claim_key(claim), Some(text(claim, "uid")), depth + 1), Fate::Taken { .. })
        })
    }

    /// Returns whether the deletion takes an owner of the object, and leaves no other.
    fn takes_owners(&mut self, key: &str, object: &Value, depth: usize) -> bool {
        let namespace = KeyParts::parse(key).namespace;
        let mut takes_one = false;
        for owner in owners(object) {
            let group = text(owner, "apiVersion").rsplit_once('/').map_or("", |(group, _)| group);
            let resource =
                self.resource_set.iter().find(|r| r.group == group && r.kind == text(owner, "kind"));
            // The garbage collector keeps an object whose owner it cannot look up. A tenant can name any cluster-scoped
            // owner, so that link must not refuse a deletion: the collector orphans the object if it cannot delete it.
            let Some(resource) = resource.filter(|r| r.namespaced != namespace.is_empty()) else {
                return false;
            };
            let key = resource.key(namespace, text(owner, "name"));
            match self.fate(&key, Some(text(owner, "uid")), depth + 1) {
                Fate::Stays => return false,
                Fate::Taken { orphans } => takes_one |= !orphans,
                Fate::Gone => {}
            }
        }
        takes_one
    }
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    /// Returns an object whose UID is its name. Owners are written `KIND/NAME`, or `KIND/NAME/UID`.
    fn object(key: &str, owners: &[&str]) -> (String, Value) {
        let reference = |owner: &&str| {
            let parts: Vec<&str> = owner.split('/').collect();
            json!({"apiVersion": "v1", "kind": parts[0], "name": parts[1], "uid": parts[parts.len() - 1]})
        };
        let owners: Vec<Value> = owners.iter().map(reference).collect();
        (key.to_owned(), json!({"metadata": {"uid": KeyParts::parse(key).name, "ownerReferences": owners}}))
    }

    fn objects() -> HashMap<String, Value> {
        let mut all = HashMap::from([
            object("/core/nodes/node", &[]),
            object("/core/namespaces/n", &["Node/node"]),
            object("/apiextensions.k8s.io/customresourcedefinitions/dbs.g.io", &[]),
            object("/g.io/dbs/other/db", &[]),
            object("/core/configmaps/other/of-node", &["Node/node"]),
            object("/core/configmaps/other/of-namespace", &["Namespace/n"]),
            object("/core/secrets/other/chained", &["ConfigMap/of-node"]),
            object("/core/configmaps/n/a", &[]),
            object("/core/configmaps/n/b", &[]),
            object("/core/secrets/n/child", &["ConfigMap/a", "ConfigMap/absent"]),
            object("/core/persistentvolumeclaims/n/claim", &["Secret/child"]),
            object("/core/persistentvolumes/volume", &[]),
            object("/core/secrets/n/shared", &["ConfigMap/a", "ConfigMap/b"]),
            object("/core/secrets/n/of-earlier", &["ConfigMap/a/earlier"]),
            object("/core/secrets/n/of-unknown", &["ConfigMap/a", "Unknown/x"]),
            object("/core/secrets/n/cycle-1", &["ConfigMap/a", "Secret/cycle-2"]),
            object("/core/secrets/n/cycle-2", &["Secret/cycle-1"]),
            object("/core/secrets/n/orphaning", &["ConfigMap/b"]),
            object("/core/secrets/n/orphan", &["Secret/orphaning"]),
        ]);
        all.get_mut("/core/secrets/n/orphaning").unwrap()["metadata"]["finalizers"] = json!(["orphan"]);
        all.get_mut("/core/persistentvolumes/volume").unwrap()["spec"] = json!({
            "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "n", "name": "claim", "uid": "claim"}});
        all
    }

    #[test]
    fn deletions_take_dependants_contents_and_volumes() {
        let all = objects();
        let resource_set = ResourceSet::builtin();
        let a = "/core/configmaps/n/a";
        let b = "/core/configmaps/n/b";
        let contents = "a b child claim cycle-1 cycle-2 of-earlier of-unknown orphan orphaning shared volume";
        for (targets, orphans, expected) in [
            (&[a][..], false, "child claim volume".to_owned()),
            (&[a], true, String::new()),
            (&[b], false, "orphaning".to_owned()),
            (&[a, b], false, "child claim orphaning shared volume".to_owned()),
            (&["/core/persistentvolumeclaims/n/claim"], true, "volume".to_owned()),
            (&["/core/namespaces/n"], true, contents.to_owned()),
            (&["/core/nodes/node"], false, contents.replace("of-earlier", "n of-earlier")),
            (&["/core/nodes/node"], true, String::new()),
            (&["/apiextensions.k8s.io/customresourcedefinitions/dbs.g.io"], false, "db".to_owned()),
        ] {
            let mut cascade = Cascade {
                resource_set: &resource_set,
                read: &|key| all.get(key).cloned(),
                targets: &targets.iter().copied().collect(),
                orphans: &|_| orphans,
                known: Known::default(),
            };
            let taken = all.keys().filter(|key| !targets.contains(&key.as_str()) && cascade.takes(key));
            let names: BTreeSet<&str> = taken.map(|key| KeyParts::parse(key).name).collect();
            assert_eq!(Vec::from_iter(names).join(" "), expected, "{targets:?} {orphans}");
        }
    }
}
