//! Parts that the tests share: the cluster, kubectl, other programs, and example applications.

pub(crate) mod backup_disk;
pub(crate) mod clocks;
pub(crate) mod endpoints;
pub(crate) mod examples;
pub(crate) mod kubectl;
pub(crate) mod load;
pub(crate) mod local;
pub mod tools;
pub(crate) mod writer;

pub(crate) use test_support::oci;
