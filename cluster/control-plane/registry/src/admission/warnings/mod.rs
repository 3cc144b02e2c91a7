//! Warnings about objects that are stored, but have less effect than their author expects.

pub(crate) mod cluster_policies;
pub(crate) mod dns_config;
pub(crate) mod ignored_fields;
pub(crate) mod unserved;
pub(crate) mod webhook_rules;
