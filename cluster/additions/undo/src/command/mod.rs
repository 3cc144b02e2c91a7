//! `trireme history` and `trireme undo`.
//!
//! `list`, `undo`: the commands; `object`: their common options; `diff`: their diffs; `backup`: a namespace in a backup

mod backup;
mod diff;
pub mod list;
mod object;
pub mod undo;
