//! Mutexes of the parts that several threads use at once: watches and snapshot files. In unit tests, `simulator.rs`
//! decides at each of them which thread continues.

#[cfg(test)]
pub(crate) mod simulator;

#[cfg(not(test))]
use parking_lot::RawMutex;
use parking_lot::lock_api;

#[cfg(test)]
use self::simulator::RawMutex;

pub(crate) type Mutex<T> = lock_api::Mutex<RawMutex, T>;
pub(crate) type MutexGuard<'a, T> = lock_api::MutexGuard<'a, RawMutex, T>;
