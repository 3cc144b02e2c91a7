//! Stages between the client's bytes and the store's transaction.

use api::json::Value;
use api::writes::steps::{
    check_sizes, default, default_status, identify, prepare_create, prepare_update, share_unchanged,
    track_update, validate_create, validate_requested, validate_update,
};
use api::{Resource, Status};

use super::Writer;
use crate::alloc;
use crate::storage::View;
use crate::write::{Stored, TxnAdditions, Write};

/// The client's object in the stored version, not validated yet.
pub struct Decoded {
    object: Value,
    /// Server-side apply has already set managedFields.
    tracked: bool,
    /// It is the stored object, which has its defaults and is valid.
    is_checked: bool,
    warnings: Vec<String>,
}

/// After defaulting, mutating admission and the kind's own preparation, with managedFields set.
pub struct Admitted {
    pub(super) object: Value,
    /// The object had a resourceVersion after mutating admission.
    pub(super) had_version: bool,
    is_checked: bool,
    was_unchanged: bool,
    warnings: Vec<String>,
}

/// After validation and validating admission. May be stored together with its additions.
pub struct Valid {
    pub(super) object: Value,
    pub(super) additions: TxnAdditions,
    pub(super) warnings: Vec<String>,
    /// The result of an apply was the stored object before admission.
    pub was_unchanged: bool,
}

impl Decoded {
    /// From an object of the requested version: a body, a patch result or an object of the server.
    pub fn new(resource: &Resource, object: Value, warnings: Vec<String>) -> Self {
        Self { object: resource.convert_to_stored(object), tracked: false, is_checked: false, warnings }
    }

    /// From the result of server-side apply, which has set managedFields.
    pub fn applied(resource: &Resource, object: Value) -> Self {
        Self {
            object: resource.convert_to_stored(object),
            tracked: true,
            is_checked: false,
            warnings: Vec::new(),
        }
    }

    /// From a stored object that has passed all stages without a change or a warning. Only admission is repeated.
    pub fn unchanged(stored: &Stored) -> Self {
        Self { object: stored.value.clone(), tracked: true, is_checked: true, warnings: Vec::new() }
    }

    pub async fn admit(
        mut self,
        writer: &Writer,
        write: &Write<'_>,
        view: &View,
        old: Option<&Stored>,
    ) -> Result<Admitted, Status> {
        write.record_size(old.map_or(0, |old| old.object.size())).await;
        let old = old.map(|o| &o.value);
        if !self.is_checked {
            check_sizes(write.storage, write.subresource, &self.object, old)?;
            self.dedupe_owners("");
            self.set_defaults(write, old);
        }
        let was_unchanged = self.tracked && old == Some(&self.object);
        let ctx = write.ctx();
        identify(write.storage, &mut self.object, old.is_none(), &ctx)?;
        if !self.tracked {
            // Fields set by admission have no manager.
            let manager = write.manager;
            track_update(write.storage, write.subresource, old, &mut self.object, manager, ctx.now);
        }
        let name = name_of(old.unwrap_or(&self.object)).to_owned();
        let attributes = writer.admission.write(write, view, &name, old);
        writer.admission.mutate(&attributes, &mut self.object).await?;
        self.dedupe_owners(" after mutating admission happens");
        let version = self.object["metadata"]["resourceVersion"].as_str();
        let had_version =
            version.is_some_and(|version| version.parse::<u64>().is_ok_and(|number| number != 0));
        match old {
            None => prepare_create(write.storage, &mut self.object, &ctx)?,
            Some(old) => prepare_update(write.storage, write.subresource, &mut self.object, old, &ctx)?,
        }
        writer.admission.complete(write, view, &mut self.object, old);
        super::trace::propagate(write, view, &mut self.object, old);
        let is_checked = self.is_checked && old == Some(&self.object);
        Ok(Admitted { object: self.object, had_version, is_checked, was_unchanged, warnings: self.warnings })
    }

    /// Sets the defaults, and shares the unchanged parts with the stored object.
    fn set_defaults(&mut self, write: &Write<'_>, old: Option<&Value>) {
        let object = &mut self.object;
        match old {
            None => default(write.storage, object),
            Some(old) if write.subresource == Some("status") => {
                share_unchanged(write.subresource, object, old);
                let keeps_spec = old["spec"] == object["spec"];
                (if keeps_spec { default_status } else { default })(write.storage, object);
            }
            Some(old) => {
                // Defaulting ends the sharing of all parts that it visits.
                default(write.storage, object);
                share_unchanged(write.subresource, object, old);
            }
        }
    }

    /// Removes duplicate owner references with Kubernetes' warning.
    fn dedupe_owners(&mut self, stage: &str) {
        let duplicates = api::meta::dedupe_owners(&mut self.object);
        if !duplicates.is_empty() {
            self.warnings.push(format!(
                ".metadata.ownerReferences contains duplicate entries{stage}; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
                duplicates.join(", ")
            ));
        }
    }
}

impl Admitted {
    pub async fn validate(
        mut self,
        writer: &Writer,
        write: &Write<'_>,
        view: &View,
        old: Option<&Stored>,
    ) -> Result<Valid, Status> {
        let mut additions = TxnAdditions::default();
        let value = old.map(|o| &o.value);
        // Addresses and ports are allocated first, because validation checks them.
        alloc::allocate(&writer.ranges, write, view, &mut self.object, value, &mut additions)?;
        if write.subresource.is_none() && !self.is_checked {
            validate_requested(write.resource, &self.object, value)?;
        }
        let warnings = match value {
            None => validate_create(write.storage, &self.object)?,
            Some(_) if self.is_checked => Vec::new(),
            Some(old) => validate_update(write.storage, write.subresource, &self.object, old)?,
        };
        let attributes = writer.admission.write(write, view, name_of(&self.object), value);
        writer.admission.validate(&attributes, &self.object, &mut additions).await?;
        self.warnings.extend(warnings);
        Ok(Valid {
            object: self.object,
            additions,
            warnings: self.warnings,
            was_unchanged: self.was_unchanged,
        })
    }
}

impl Writer {
    /// Runs the stages between decoding and the transaction.
    pub async fn prepare(
        &self,
        decoded: Decoded,
        write: &Write<'_>,
        view: &View,
        old: Option<&Stored>,
    ) -> Result<Valid, Status> {
        decoded.admit(self, write, view, old).await?.validate(self, write, view, old).await
    }
}

impl Valid {
    pub fn name(&self) -> &str {
        name_of(&self.object)
    }
}

fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}
