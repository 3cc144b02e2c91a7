//! Controllers of the objects that configure the API, and of the migration of stored objects.

pub(crate) mod admission_policies;
pub(crate) mod custom_resources;
pub(crate) mod flow_control;
pub(crate) mod storage_migration;
pub(crate) mod storage_version_migrator;
