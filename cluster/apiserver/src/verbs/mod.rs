//! Verbs on stored objects.

mod apply;
mod converted;
mod create;
mod delete;
mod delete_unreadable;
mod get;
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
mod update;
mod watch;
mod watch_encode;

pub(crate) use create::create;
pub(crate) use delete::{delete, delete_collection};
pub(crate) use get::get;
pub(crate) use list::list;
pub(crate) use patch::patch;
pub(crate) use pod_identities::is_for_pod_identities;
pub(crate) use scale::scale;
pub(crate) use update::update;
pub(crate) use watch::{watch, watch_pod_identities};
