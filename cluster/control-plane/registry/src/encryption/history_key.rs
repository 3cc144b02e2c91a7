//! Keys of history entries: `/trireme/history` + the object's key + `/VERB-EXPIRY-RANDOM`.

use jiff::Timestamp;

/// Prefix of all entries.
pub const PREFIX: &str = "/trireme/history/";

/// The parsed key of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryKey<'k> {
    /// Key of the object.
    pub object: &'k str,
    /// Empty for the core group.
    pub group: &'k str,
    pub resource: &'k str,
    /// Empty for cluster-scoped objects.
    pub namespace: &'k str,
    pub name: &'k str,
    /// `create`, `update`, `delete` or `purge`.
    pub verb: &'k str,
}

/// Returns the prefix of the entries of the objects whose keys begin with `objects`.
pub fn prefix_for(objects: &str) -> String {
    [PREFIX, objects.trim_start_matches('/')].concat()
}

/// Returns the key of a new entry.
pub fn new_key(object: &str, verb: &str, expiry: Timestamp) -> String {
    format!("{}/{verb}-{}-{:x}", prefix_for(object), expiry.as_second(), rand::random::<u64>())
}

impl<'k> HistoryKey<'k> {
    /// Returns `None` for other keys.
    pub fn parse(key: &'k str) -> Option<Self> {
        let (object, id) = key.strip_prefix(PREFIX.trim_end_matches('/'))?.rsplit_once('/')?;
        let (verb, rest) = id.split_once('-')?;
        rest.split_once('-')?.0.parse::<i64>().ok()?;
        Some(Self { verb, ..Self::for_object(object)? })
    }

    /// Returns the parts of an object's key, without a verb.
    pub fn for_object(object: &'k str) -> Option<Self> {
        let (group, rest) = object.strip_prefix('/')?.split_once('/')?;
        let (resource, rest) = rest.split_once('/')?;
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        let group = if group == "core" { "" } else { group };
        Some(Self { object, group, resource, namespace, name, verb: "" })
    }

    /// Returns whether the object is a namespace or a CustomResourceDefinition.
    pub fn is_for_container(&self) -> bool {
        self.is_for_namespace()
            || (self.group, self.resource) == ("apiextensions.k8s.io", "customresourcedefinitions")
    }

    /// Returns whether the object is a PersistentVolume or a claim for one.
    pub fn is_for_storage(&self) -> bool {
        self.group.is_empty() && matches!(self.resource, "persistentvolumes" | "persistentvolumeclaims")
    }

    pub fn is_for_namespace(&self) -> bool {
        (self.group, self.resource) == ("", "namespaces")
    }

    /// Returns the namespace that the object is, or is in.
    pub fn tenant(&self) -> &'k str {
        if self.is_for_namespace() { self.name } else { self.namespace }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_name_their_object() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (object, expected) in [
            ("/apps/deployments/shop/web-1", ["apps", "deployments", "shop", "web-1", "shop"]),
            ("/core/namespaces/shop", ["", "namespaces", "", "shop", "shop"]),
            ("/core/nodes/n", ["", "nodes", "", "n", ""]),
        ] {
            let key = new_key(object, "delete", at(100));
            let k = HistoryKey::parse(&key).unwrap();
            assert_eq!([k.group, k.resource, k.namespace, k.name, k.tenant()], expected);
            assert_eq!((k.object, k.verb), (object, "delete"));
        }
        assert_eq!(HistoryKey::parse("/core/secrets/a/b-1-c"), None);
    }
}
