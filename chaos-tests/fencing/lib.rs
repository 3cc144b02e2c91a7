//! Exhaustive model check of the fencing protocol.
