//! Verbs on stored objects.

mod apply;
mod call;
mod converted;
mod create;
mod delete;
mod delete_unreadable;
mod encoding_cache;
mod get;
mod leases;
mod list;
mod list_body;
mod network_feed;
mod ownership;
mod page;
mod patch;
mod pod_identities;
mod roll_annotations;
mod scale;
mod select;
mod sent;
pub(crate) mod stored_objects;
mod unchanged_applies;
mod update;
mod watch;
mod watch_encode;

pub(crate) use call::{Call, fence_of};
pub(crate) use create::create;
pub(crate) use delete::{delete, delete_collection};
pub(crate) use encoding_cache::EncodingCache;
pub(crate) use get::get;
pub(crate) use list::list;
pub(crate) use patch::{Patches, patch};
pub(crate) use pod_identities::is_for_pod_identities;
pub(crate) use scale::scale;
pub(crate) use update::update;
pub(crate) use watch::{Watches, watch, watch_pod_identities};
