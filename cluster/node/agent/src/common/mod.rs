//! Small parts that the whole agent shares: events, metrics, locks, and watches of files and of the clock.

pub(crate) mod blocking;
pub(crate) mod clock_steps;
pub(crate) mod events;
pub(crate) mod inotify;
pub(crate) mod keyed_lock;
pub(crate) mod metrics;
pub(crate) mod plugin_registry;
