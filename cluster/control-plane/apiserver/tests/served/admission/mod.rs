//! Admission: plugins, policies, webhooks and warnings.

mod controller_names;
mod plugins;
mod policies;
mod quotas;
mod unreadable;
mod warnings;
mod webhooks;
