//! Deletes an object, or starts its graceful deletion.

use api::Status;
use api::writes::delete::{DeleteOptions, Deletion, before_delete};

use super::Writer;

use crate::convert;
use crate::failure::Failure;
use crate::storage::View;
use crate::write::{Stored, TxnAdditions, Write};

/// Result of a deletion.
pub struct Deleted {
    /// Last bytes of the object, in the stored version.
    pub object: bytes::Bytes,
    /// Set if the object was removed. Otherwise finalizers or a grace period still keep it.
    pub gone: bool,
}

impl Writer {
    /// Deletes one object, or starts its graceful deletion.
    pub async fn delete(
        &self,
        write: &Write<'_>,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        self.attempt_write(write, |view| async move {
            let old = Stored::read(&view, &write.key(name))?.ok_or_else(|| write.not_found(name))?;
            self.delete_once(write, &view, &old, options).await
        })
        .await
    }

    async fn delete_once(
        &self,
        write: &Write<'_>,
        view: &View,
        old: &Stored,
        options: &DeleteOptions,
    ) -> Result<Deleted, Failure> {
        refuse_system_class(write, old)?;
        let graceful = super::fenced_pods::graceful_options(&old.value, options);
        let deletion =
            before_delete(write.storage, &old.value, graceful.as_ref().unwrap_or(options), &write.ctx())?;
        let mut additions = match deletion {
            Deletion::Pending => TxnAdditions::default(),
            _ => self.admit_deletion(write, view, old, options).await?,
        };
        additions.ops.extend(self.deletion_entry(write, old, view));
        match deletion {
            Deletion::Remove => {
                let object = self.remove_with(write, view, old, additions).await?;
                Ok(Deleted { object: object.bytes()?, gone: true })
            }
            Deletion::Update(mut next) => {
                if let Some(custom) = &write.storage.custom {
                    api::writes::conversion::settle(&custom.family, &mut next);
                }
                let object = self.overwrite_with(write, &old.object, next, additions).await?;
                Ok(Deleted { object, gone: false })
            }
            Deletion::Pending => Ok(Deleted { object: old.object.bytes()?, gone: false }),
        }
    }

    /// Runs admission on the object in the requested version.
    async fn admit_deletion(
        &self,
        write: &Write<'_>,
        view: &View,
        old: &Stored,
        options: &DeleteOptions,
    ) -> Result<TxnAdditions, Failure> {
        let served = match write.resource.custom {
            Some(_) if self.admission.is_configured(view) => {
                Some(convert::for_write(&self.webhooks, old.clone(), write).await?)
            }
            _ => None,
        };
        let old = served.as_ref().unwrap_or(old);
        Ok(self.admission.validate_deletion(write, view, old, options).await?)
    }
}

/// Refuses to delete the built-in PriorityClasses: pods that name them could not be created.
fn refuse_system_class(write: &Write<'_>, old: &Stored) -> Result<(), Status> {
    let group = &write.storage.group;
    let plural = &write.storage.plural;
    let name = old.value["metadata"]["name"].as_str().unwrap_or_default();
    match group == "scheduling.k8s.io" && plural == "priorityclasses" && name.starts_with("system-") {
        true => Err(Status::forbidden(
            group,
            plural,
            name,
            "this is a system priority class and cannot be deleted",
        )),
        false => Ok(()),
    }
}
