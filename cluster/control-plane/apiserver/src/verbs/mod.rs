//! Verbs on stored objects.

mod apply;
mod call;
mod converted;
pub(crate) mod create;
pub(crate) mod delete;
mod encoding_cache;
pub(crate) mod get;
pub(crate) mod heartbeat_stream;
mod leases;
pub(crate) mod list;
pub(crate) mod patch;
mod removed_keys;
pub(crate) mod scale;
mod select;
mod sent;
pub(crate) mod update;
pub(crate) mod watch;

pub(crate) use call::{Call, epoch_precondition};
pub(crate) use create::create;
pub(crate) use delete::{delete, delete_collection};
pub(crate) use encoding_cache::EncodingCache;
pub(crate) use get::get;
pub(crate) use heartbeat_stream::heartbeat_stream;
pub(crate) use list::list;
pub(crate) use patch::{Patches, patch};
pub(crate) use scale::scale;
pub(crate) use update::update;
pub(crate) use watch::pod_identities::is_for_pod_identities;
pub(crate) use watch::{Watches, watch, watch_pod_identities};
