//! Writes, through the stages of the real API server.

use std::sync::Arc;

use api::json::Value;
use api::writes::delete::{DeleteOptions, Deletion, before_delete, finished_by_update};
use api::writes::steps::{self, FieldValidation, PatchKind};
use api::{Ctx, Resource, Status, User, meta};

use crate::admission::admit;
use crate::store::{Author, Object, Store, Target};

impl Store {
    /// Returns the object, or a 404.
    pub fn read(&self, target: &Target) -> Result<Arc<Object>, Status> {
        let Target { resource, namespace, name, .. } = target;
        let found = self.get(&resource.plural, namespace, name);
        found.ok_or_else(|| Status::not_found(&resource.group, &resource.plural, name))
    }

    pub fn create(&self, author: Author, target: &Target, body: &[u8]) -> Result<Arc<Object>, Status> {
        let _writing = self.lock_writes();
        let resource = &target.resource;
        let mut object = decode(resource, body)?;
        let ctx = self.context(target);
        steps::identify(resource, &mut object, true, &ctx)?;
        steps::prepare_create(resource, &mut object, &ctx)?;
        admit(self, target, &mut object)?;
        steps::validate_create(resource, &object)?;
        let name = meta::name(&object);
        if self.get(&resource.plural, &target.namespace, name).is_some() {
            return Err(Status::already_exists(&resource.group, &resource.plural, name));
        }
        Ok(self.put(author, resource, object))
    }

    pub fn update(&self, author: Author, target: &Target, body: &[u8]) -> Result<Arc<Object>, Status> {
        let _writing = self.lock_writes();
        let resource = &target.resource;
        let subresource = target.subresource.as_deref();
        let old = self.read(target)?;
        let mut new = decode(resource, body)?;
        steps::prepare_update(resource, subresource, &mut new, &old.value, &self.context(target))?;
        steps::validate_update(resource, subresource, &new, &old.value)?;
        if finished_by_update(resource, &new, &old.value) {
            self.remove(author, resource, &old);
            return Ok(old);
        }
        Ok(if new == old.value { old } else { self.put(author, resource, new) })
    }

    pub fn patch(
        &self,
        author: Author,
        target: &Target,
        kind: PatchKind,
        patch: &[u8],
    ) -> Result<Arc<Object>, Status> {
        let _writing = self.lock_writes();
        let patched = steps::apply_patch(&target.resource, kind, &self.read(target)?.value, patch)?;
        self.update(author, target, patched.to_string().as_bytes())
    }

    /// Deletes an object, or begins its deletion. Returns it unless it is removed.
    pub fn delete(
        &self,
        author: Author,
        target: &Target,
        options: &DeleteOptions,
    ) -> Result<Option<Arc<Object>>, Status> {
        let _writing = self.lock_writes();
        let old = self.read(target)?;
        Ok(match before_delete(&target.resource, &old.value, options, &self.context(target))? {
            Deletion::Remove => {
                self.remove(author, &target.resource, &old);
                None
            }
            Deletion::Update(new) => Some(self.put(author, &target.resource, new)),
            Deletion::Pending => Some(old),
        })
    }

    fn context(&self, target: &Target) -> Ctx {
        let revision = self.revision() + 1;
        let [random @ .., _, _, _] = (self.settings.random)(revision).to_le_bytes();
        Ctx {
            now: jiff::Timestamp::now(),
            uid: format!("00000000-0000-4000-8000-{revision:012}"),
            name_suffix: meta::name_suffix(random),
            namespace: target.resource.namespaced.then(|| target.namespace.clone()),
            user: User::server(),
            dry_run: false,
        }
    }
}

fn decode(resource: &Resource, body: &[u8]) -> Result<Value, Status> {
    let mut object = steps::decode(body, "application/json", resource, FieldValidation::Strict)?.object;
    steps::default(resource, &mut object);
    Ok(object)
}
