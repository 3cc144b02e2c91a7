//! Configured webhooks in call order, and policies with their bindings. A task updates them by watching the store;
//! writes through this replica are applied before their response.
//!
//! Invariant: an object that cannot be read is an error, never an absent policy.

mod expressions;
mod matching;
pub(crate) mod policy;
pub(crate) mod webhooks;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::encryption::DecryptError;
use crate::storage::{Object, Revision, View};
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;

use policy::Policies;
use webhooks::Hook;

/// Key prefix of webhook configurations, policies and bindings.
pub const CONFIGURATIONS: &str = "/admissionregistration.k8s.io/";

const MUTATING: &str = "/admissionregistration.k8s.io/mutatingwebhookconfigurations/";
const VALIDATING: &str = "/admissionregistration.k8s.io/validatingwebhookconfigurations/";

/// All webhooks, sorted by configuration name and by their order in it, and all policies.
#[derive(Default)]
pub struct Configured {
    pub mutating: Vec<Arc<Hook>>,
    pub validating: Vec<Arc<Hook>>,
    pub policies: Policies,
    /// Error of the first object that cannot be read. The other fields are then incomplete.
    pub unreadable: Option<DecryptError>,
}

impl Configured {
    /// Returns whether there are no webhooks and no policies.
    pub fn is_empty(&self) -> bool {
        let hooks = self.mutating.is_empty() && self.validating.is_empty();
        hooks && self.policies.validating.is_empty() && self.policies.mutating.is_empty()
    }
}

/// Holds the current [`Configured`].
#[derive(Default)]
pub struct ConfiguredCell {
    /// None until the first view has been read.
    current: ArcSwapOption<Configured>,
    known: Mutex<BTreeMap<String, Record>>,
}

/// A configuration at a revision, or its deletion.
struct Record {
    revision: Revision,
    what: Option<Configuration>,
}

impl Record {
    fn error(&self) -> Option<&DecryptError> {
        match &self.what {
            Some(Configuration::Unreadable(error)) => Some(error),
            _ => None,
        }
    }
}

enum Configuration {
    Hooks(Vec<Arc<Hook>>),
    Policy(policy::Stored),
    Unreadable(DecryptError),
}

/// Key prefixes of all configurations.
fn prefixes() -> impl Iterator<Item = &'static str> {
    [MUTATING, VALIDATING].into_iter().chain(policy::PREFIXES)
}

impl ConfiguredCell {
    /// Returns the current configuration. Before the first one is loaded, reads it from the view, so that no request
    /// bypasses admission after a server start.
    pub fn get(&self, view: &View) -> Arc<Configured> {
        loop {
            match self.current.load_full() {
                Some(current) => return current,
                None => self.reset(view),
            }
        }
    }

    /// Returns the current configuration, if one is loaded.
    pub fn current(&self) -> Option<Arc<Configured>> {
        self.current.load_full()
    }

    /// Loads all configurations from a view. Those known from later revisions are kept.
    pub fn reset(&self, view: &View) {
        let mut known = self.known.lock();
        known.retain(|_, known| known.revision > view.revision());
        for prefix in prefixes() {
            for object in view.range(prefix, None) {
                put(&mut known, &object, true);
            }
        }
        self.publish(&known);
    }

    /// Applies a change or deletion of one object. Changes arrive from the watch and from writes in any order, so
    /// older revisions are ignored.
    pub fn set(&self, object: &Object, exists: bool) {
        if !prefixes().any(|prefix| object.key.starts_with(prefix)) {
            return;
        }
        let mut known = self.known.lock();
        if put(&mut known, object, exists) && self.current.load().is_some() {
            self.publish(&known);
        }
    }

    /// Removes the records of deletions up to this revision, which the watch has delivered completely.
    pub fn forget_deletions(&self, until: Revision) {
        self.known.lock().retain(|_, known| known.what.is_some() || known.revision > until);
    }

    fn publish(&self, known: &BTreeMap<String, Record>) {
        let mut configured = Configured::default();
        // The keys are sorted by name within each kind.
        let hooks = known.iter().filter_map(|(key, known)| match &known.what {
            Some(Configuration::Hooks(hooks)) => Some((key, hooks)),
            _ => None,
        });
        for (key, hooks) in hooks {
            let list =
                if key.starts_with(MUTATING) { &mut configured.mutating } else { &mut configured.validating };
            list.extend(hooks.iter().cloned());
        }
        let policies = known.values().filter_map(|known| match &known.what {
            Some(Configuration::Policy(stored)) => Some(stored),
            _ => None,
        });
        configured.policies = Policies::of(policies);
        configured.unreadable = known.values().find_map(Record::error).cloned();
        self.current.store(Some(Arc::new(configured)));
    }
}

/// Returns false if a newer revision is known, or if this one has been read.
fn put(known: &mut BTreeMap<String, Record>, object: &Object, exists: bool) -> bool {
    let is_known =
        |k: &Record| k.revision > object.revision || (k.revision == object.revision && k.error().is_none());
    if known.get(&*object.key).is_some_and(is_known) {
        return false;
    }
    let what = exists.then(|| match object.parse_value() {
        Ok(configuration) => policy::Stored::read(&object.key, &configuration)
            .map_or_else(|| Configuration::Hooks(Hook::all_of(&configuration)), Configuration::Policy),
        Err(error) => {
            tracing::error!(key = %object.key, %error, "cannot read an admission configuration: refusing writes");
            Configuration::Unreadable(error)
        }
    });
    known.insert(object.key.to_string(), Record { revision: object.revision, what });
    true
}
