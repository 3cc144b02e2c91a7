//! DeleteProtection: refuses to delete an object with the annotation [`DELETE_PROTECTION`], or another whose deletion would
//! take it, or the volume of a protected claim.
//!
//! An acknowledged protection holds on every server: a deletion is conditional on the revisions of the object and of its
//! namespace's markers, or else decided on a linearizable view. The deletions of controllers are checked like any other, so
//! an object that is protected in the middle of a cascade stays, too.
//!
//! - `rules`: protection of one object (pure); `cascade`: objects that a deletion takes (pure); `markers`: index of the
//!   protected objects; `lifting`: updates that lift a protection

mod cascade;
mod lifting;
mod markers;
mod rules;

use std::collections::BTreeSet;

use api::annotations::DELETE_PROTECTION;
use api::json::{Value, texts};
use api::meta::{self, ORPHAN};
use api::status::Cause;
use api::writes::delete::{DeleteOptions, Deletion, before_delete};
use api::{Status, User};
use kinds::ResourceSet;

use cascade::{Cascade, Known};
pub use lifting::{keep_in_rollback, warn_if_lifted};
use markers::Marker;
pub use markers::rebuild;
use registry::admission::attributes::Attributes;
use registry::admission::enabled::Plugin;
use registry::admission::handles::Handles;
use registry::authorization::{self, Target};
use registry::request::offload;
use registry::storage::{Object, View};
use registry::write::{Stored, TxnAdditions, Write};
use rules::KeyParts;
pub use rules::is_protected;

/// Maximum number of protected objects that a message names.
const MAX_NAMED: usize = 5;
/// Maximum number of searches for protected dependants in one request.
const MAX_SEARCHES: usize = 256;
/// Assumed size of an object, to estimate the work of a search.
const OBJECT_BYTES: usize = 4096;

/// Keeps the marker of an object that is created or updated, and warns of a protection that comes late.
pub fn mark(attributes: &Attributes<'_>, object: &Value, additions: &mut TxnAdditions) {
    let was_annotated = attributes.old.is_some_and(rules::is_annotated);
    if !was_annotated && !rules::is_annotated(object) {
        return;
    }
    let view = attributes.view;
    let key = attributes.write.key(meta::name(object));
    let old = attributes.old.and_then(|old| Marker::for_object(&key, old));
    markers::replace(view, old, Marker::for_object(&key, object), additions);
    if was_annotated {
        return;
    }
    let Some(notes) = attributes.notes() else { return };
    let namespace = meta::namespace(object);
    let is_terminating =
        read(view, &format!("/core/namespaces/{namespace}")).is_some_and(|n| meta::is_deleting(&n));
    if meta::is_deleting(object) || (is_terminating && key.starts_with(rules::PODS)) {
        notes.warn(format!("{DELETE_PROTECTION} has no effect: the object is already being deleted"));
    } else if is_terminating {
        notes.warn(format!(
            "namespace {namespace} is being deleted, and stays Terminating while this object has {DELETE_PROTECTION}"
        ));
    }
}

/// Checks the deletion of one object. Adds the changes of the markers to its transaction.
pub async fn check_deletion(
    attributes: &Attributes<'_>,
    old: &Stored,
    options: &DeleteOptions,
    additions: &mut TxnAdditions,
) -> Result<(), Status> {
    let Attributes { handles, write, view, name, .. } = *attributes;
    let request = DeleteRequest { handles, write, options, name };
    if request.is_checked() && !rules::is_routine(write.user, &old.object.key, &old.value) {
        let protected = rules::is_protected(&old.object.key, &old.value).then(|| old.object.key.to_string());
        let targets = BTreeSet::from([&*old.object.key]);
        if write.storage.namespaced && !write.dry_run {
            additions.preconditions.push(markers::unchanged(view, write.namespace));
            request.check(view, &targets, Vec::from_iter(protected)).await?;
        } else {
            request.check_objects(&handles.store.fresh_view().await?, &targets).await?;
        }
    }
    markers::replace(view, Marker::for_object(&old.object.key, &old.value), None, additions);
    if attributes.is_namespaces() {
        markers::forget_namespace(view, name, additions);
    }
    Ok(())
}

/// Checks the deletion of several objects of one resource. `view` is linearizable.
pub async fn check_collection(
    handles: &Handles,
    write: &Write<'_>,
    view: &View,
    objects: &[Object],
    options: &DeleteOptions,
) -> Result<(), Status> {
    let request = DeleteRequest { handles, write, options, name: "" };
    if !request.is_checked() {
        return Ok(());
    }
    request.check_objects(view, &objects.iter().map(|object| &*object.key).collect()).await
}

/// Checks the eviction of a pod, before a budget is charged or a replacement is started.
pub async fn check_eviction(attributes: &Attributes<'_>, eviction: &Value) -> Result<(), Status> {
    let Attributes { handles, write, name, .. } = *attributes;
    let options = &DeleteOptions::parse(&eviction["deleteOptions"])?;
    let request = DeleteRequest { handles, write, options, name };
    let key = write.key(name);
    if !request.is_checked() {
        return Ok(());
    }
    request.check_objects(&handles.store.fresh_view().await?, &BTreeSet::from([key.as_str()])).await
}

/// Returns the number of objects that `user` could delete one by one. Dependants are searched for the first [`MAX_SEARCHES`].
pub fn count_unprotected(handles: &Handles, view: &View, user: &User, keys: &[String]) -> usize {
    if !handles.enabled.has(Plugin::DeleteProtection) {
        return keys.len();
    }
    let served = handles.served.get();
    let orphans = |object: &Value| texts(object, "metadata.finalizers").any(|name| name == ORPHAN);
    let takes_protected = |key: &str| {
        let targets = BTreeSet::from([key]);
        let candidates = Marker::candidates(view, KeyParts::parse(key).namespace);
        protected_claims(view, &targets).is_ok_and(|claims| !claims.is_empty())
            || !protected_among(&candidates, &served.resource_set, view, user, &targets, &orphans).is_empty()
    };
    let is_refused = |at: usize, key: &str| {
        let object = read(view, key).unwrap_or_default();
        !rules::is_routine(user, key, &object)
            && (rules::is_protected(key, &object) || (at < MAX_SEARCHES && takes_protected(key)))
    };
    keys.iter().enumerate().filter(|(at, key)| !is_refused(*at, key.as_str())).count()
}

/// Returns the keys of the first protected candidates that a deletion would take. See [`Cascade`] for the arguments.
fn protected_among(
    candidates: &[Marker],
    resource_set: &ResourceSet,
    view: &View,
    user: &User,
    targets: &BTreeSet<&str>,
    orphans: &dyn Fn(&Value) -> bool,
) -> Vec<String> {
    let mut cascade =
        Cascade { resource_set, read: &|key| read(view, key), targets, orphans, known: Known::default() };
    let taken = candidates.iter().filter(|marker| match marker.is_linked() {
        true => cascade.takes(marker.object_key()),
        false => cascade.takes_container(marker.object_key(), 0),
    });
    // If the object cannot be decrypted, its marker decides.
    let is_protected = |key: &&str| {
        let found = view.get(key).map(|object| object.parse_value());
        found.is_some_and(|parsed| {
            parsed.ok().is_none_or(|o| rules::is_protected(key, &o) && !rules::is_routine(user, key, &o))
        })
    };
    let others = taken.map(Marker::object_key).filter(|key| !targets.contains(key));
    others.filter(is_protected).take(MAX_NAMED + 1).map(str::to_owned).collect()
}

fn read(view: &View, key: &str) -> Option<Value> {
    view.get(key)?.parse_value().ok()
}

/// Returns the keys of the protected claims that are bound to volumes among `targets`.
fn protected_claims(view: &View, targets: &BTreeSet<&str>) -> Result<Vec<String>, Status> {
    let mut protected = Vec::new();
    let volumes =
        targets.iter().filter(|key| key.starts_with(rules::VOLUMES)).filter_map(|key| read(view, key));
    for volume in volumes.filter(|volume| !meta::is_deleting(volume)) {
        let key = rules::claim_key(&volume["spec"]["claimRef"]);
        let claim = view.get(&key).map(|claim| claim.parse_value()).transpose()?;
        if claim.is_some_and(|claim| rules::is_bound(&volume, &claim) && rules::is_protected(&key, &claim)) {
            protected.push(key);
        }
    }
    Ok(protected)
}

/// A request that deletes objects of one resource.
struct DeleteRequest<'a> {
    handles: &'a Handles,
    write: &'a Write<'a>,
    options: &'a DeleteOptions,
    /// Empty for a collection.
    name: &'a str,
}

impl DeleteRequest<'_> {
    /// Returns whether the plugin applies. The server's own deletions, such as that of a used join token, must not fail.
    fn is_checked(&self) -> bool {
        self.handles.enabled.has(Plugin::DeleteProtection) && self.write.request.is_some()
    }

    /// Like [`Self::check`], but reads the targets itself. One that cannot be read fails in its own deletion.
    async fn check_objects(&self, view: &View, targets: &BTreeSet<&str>) -> Result<(), Status> {
        let mut checked = BTreeSet::new();
        let mut protected = Vec::new();
        offload::run(targets.len() * OBJECT_BYTES, || {
            for (key, object) in targets.iter().filter_map(|key| Some((*key, read(view, key)?))) {
                if !rules::is_routine(self.write.user, key, &object) {
                    checked.insert(key);
                    protected.extend(rules::is_protected(key, &object).then(|| key.to_owned()));
                }
            }
        });
        let claims = offload::run(checked.len() * OBJECT_BYTES, || protected_claims(view, &checked))?;
        if protected.is_empty() && !claims.is_empty() {
            return Err(
                self.refuse(format!("this would delete the volume of {}", self.describe(&claims).await?))
            );
        }
        if checked.is_empty() { Ok(()) } else { self.check(view, &checked, protected).await }
    }

    /// Fails if the deletion of `targets` would take protected objects. `protected`: those among the targets.
    async fn check(
        &self,
        view: &View,
        targets: &BTreeSet<&str>,
        mut protected: Vec<String>,
    ) -> Result<(), Status> {
        if !protected.is_empty() && !self.name.is_empty() {
            let command = KeyParts::parse(&protected[0]).lifting_command();
            return Err(
                self.refuse(format!("it is protected from deletion. To lift the protection, run: {command}"))
            );
        }
        let namespace = if self.write.storage.namespaced { self.write.namespace } else { "" };
        let candidates = Marker::candidates(view, namespace);
        if !candidates.is_empty() {
            let search = || self.protected_dependants(view, targets, &candidates);
            protected.extend(offload::run(candidates.len() * OBJECT_BYTES, search));
        }
        if protected.is_empty() {
            return Ok(());
        }
        Err(self.refuse(format!("this would delete {}", self.describe(&protected).await?)))
    }

    /// Returns the keys of the first protected objects that the deletion would take besides its targets.
    fn protected_dependants(
        &self,
        view: &View,
        targets: &BTreeSet<&str>,
        candidates: &[Marker],
    ) -> Vec<String> {
        let served = self.handles.served.get();
        let user = self.write.user;
        let orphans =
            |object: &Value| match before_delete(self.write.storage, object, self.options, &self.write.ctx())
            {
                Ok(Deletion::Update(next)) => texts(&next, "metadata.finalizers").any(|name| name == ORPHAN),
                Ok(Deletion::Pending) => texts(object, "metadata.finalizers").any(|name| name == ORPHAN),
                Ok(Deletion::Remove) | Err(_) => false,
            };
        protected_among(candidates, &served.resource_set, view, user, targets, &orphans)
    }

    /// Returns the protected objects and the remedy, for a refusal. It names only objects that the user may read.
    async fn describe(&self, protected: &[String]) -> Result<String, Status> {
        let mut names = Vec::new();
        let mut commands = Vec::new();
        for key in protected.iter().take(MAX_NAMED) {
            let parts = KeyParts::parse(key);
            let target = Target::resource(parts.group, parts.plural, parts.namespace, parts.name);
            let access = authorization::Attributes { verb: "get", target };
            if self.handles.authorizer.authorize(self.write.user, &access).await?.is_allowed() {
                names.push(format!("{} {:?}", parts.resource(), parts.name));
                commands.push(parts.lifting_command());
            }
        }
        if names.is_empty() {
            return Ok(format!(
                "a protected object that you may not read. Ask an administrator to remove its annotation \
                 {DELETE_PROTECTION}"
            ));
        }
        let more = if names.len() < protected.len() { " and more" } else { "" };
        let names = names.join(", ");
        let commands = commands.join("; ");
        Ok(format!("the protected {names}{more}. To lift the protection, run: {commands}"))
    }

    fn refuse(&self, why: String) -> Status {
        let resource = self.write.resource;
        let status = Status::forbidden(&resource.group, &resource.plural, self.name, &why);
        status.with_cause(Cause { reason: "DeleteProtection".into(), message: why, field: String::new() })
    }
}
