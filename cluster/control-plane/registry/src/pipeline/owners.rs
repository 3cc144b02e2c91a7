//! Managers of fields in other versions of a custom resource than the requested one.

use std::collections::BTreeSet;

use api::writes::managed;
use api::writes::steps::refused_apply;
use api::{Status, resource};

use super::{Valid, Writer};
use crate::convert;
use crate::write::{Stored, Write};

impl Valid {
    /// Removes changed fields from managers that wrote in other versions. Returns the conflicts with them, for an
    /// apply without `force`.
    pub async fn yield_across_versions(
        &mut self,
        writer: &Writer,
        write: &Write<'_>,
        old: &Stored,
    ) -> Result<Option<Status>, Status> {
        let Some(custom) = &write.resource.custom else { return Ok(None) };
        let family = &custom.family;
        let own = write.resource.api_version();
        let mut managers = api::json::items(&self.object, "metadata.managedFields").iter();
        if managers.all(|manager| manager["apiVersion"] == own) {
            return Ok(None);
        }
        let group = &write.resource.group;
        let schema_of = |version: &str| {
            let short = version.rsplit('/').next().unwrap_or_default();
            family.schema(short).filter(|_| version == resource::api_version(group, short))
        };
        let others = managed::other_versions(&old.value, &self.object, &own);
        let (known, gone): (Vec<_>, BTreeSet<_>) = (
            others.iter().filter_map(|version| Some((version, schema_of(version)?))).collect(),
            others.iter().filter(|version| schema_of(version).is_none()).cloned().collect(),
        );
        if !gone.is_empty() {
            managed::forget_versions(&mut self.object, &gone);
        }
        let mut conflicts = None;
        for (version, schema) in known {
            let both = vec![old.value.clone(), self.object.clone()];
            let seen = convert::convert(&writer.webhooks, family, version, both).await?;
            let [before, after] = &seen[..] else {
                return Err(Status::internal("a conversion lost its object"));
            };
            let found =
                managed::yield_in_version(&schema, version, [before, after], &old.value, &mut self.object);
            conflicts = conflicts.or(found.map(refused_apply));
        }
        Ok(conflicts)
    }
}
