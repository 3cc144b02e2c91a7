//! Kinds that extend or configure the API itself.

pub(crate) mod admission_policy;
pub(crate) mod api_service;
pub(crate) mod custom_resource;
pub mod custom_resource_definition;
pub mod flow_control;
pub(crate) mod storage_version_migration;
pub(crate) mod webhook;
