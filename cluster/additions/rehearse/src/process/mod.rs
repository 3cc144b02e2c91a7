//! The parts of a rehearsal that use the kernel: `child` runs the user's command, `directory` has the files of the copy,
//! `connections` keeps the copy from reaching anything, and `threads` shows whether it is idle.

pub mod child;
pub mod connections;
pub mod directory;
pub mod threads;
