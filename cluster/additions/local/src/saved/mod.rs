//! `trireme local save`, `reset`, `clone` and `states`, one in each file. `crate::states` has their mechanisms.

pub mod clone;
pub mod list;
pub mod reset;
pub mod save;
