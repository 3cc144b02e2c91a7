//! Deletes Endpoints in the transaction that removes their Service. They have no owner reference, and a later Service of that
//! name must not get their addresses. As in Kubernetes, no webhook sees this deletion.

use api::writes::delete::{DeleteOptions, Deletion, before_delete};
use api::{Status, meta};
use store::{Op, Precondition};

use super::Writer;
use crate::storage::View;
use crate::write::{Stored, TxnAdditions, Write, encoded};

impl Writer {
    /// Adds the deletion of the Endpoints, if `write` removes a Service.
    pub(super) fn delete_endpoints(
        &self,
        write: &Write<'_>,
        view: &View,
        service: &Stored,
        additions: &mut TxnAdditions,
    ) -> Result<(), Status> {
        let name = meta::name(&service.value);
        let is_service = write.storage.group.is_empty() && write.storage.plural == "services";
        // The servers create their Service again at once, and pods need its endpoints to reach them.
        if !is_service || (write.namespace, name) == ("default", "kubernetes") {
            return Ok(());
        }
        let served = self.served.get();
        let Some(resource) = served.resource_set.preferred("", "endpoints") else { return Ok(()) };
        let write = Write { resource, storage: resource, subresource: None, ..*write };
        let key = write.key(name);
        let Some(old) = Stored::read(view, &key)? else {
            additions.preconditions.push(Precondition::Absent { key });
            return Ok(());
        };
        additions.preconditions.push(old.precondition());
        if self.admission.is_protected(&key, &old.value) {
            return Ok(());
        }
        match before_delete(resource, &old.value, &DeleteOptions::default(), &write.ctx())? {
            Deletion::Remove => additions.ops.push(Op::Delete { key }),
            Deletion::Update(next) => additions.ops.push(Op::Put(encoded(resource, key, &next)?)),
            Deletion::Pending => {}
        }
        additions.ops.extend(self.deletion_entry(&write, &old, view));
        Ok(())
    }
}
