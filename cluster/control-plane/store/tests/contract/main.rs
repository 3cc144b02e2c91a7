//! Tests of the store's public guarantees: real members in one process, with simulated disks and networks. They are
//! one test binary, because each binary would compile openraft's generic code again.

mod cluster;
mod common;
mod faults;
mod membership;
mod metrics;
mod offline;
mod partitions;
mod passive;
mod releases;
mod watching;

test_support::sandbox!();
