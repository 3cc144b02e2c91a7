//! The fencing protocol: all decisions on which it depends that a fenced pod runs at most once. No I/O; time is an argument.
//!
//! A node *declares* [`Terms`] in the status of a pod. From then on, the pod runs only while the node holds a recent *promise*: from
//! the servers, or from a majority of its witnesses. The servers *release* the pod, so that it can be replaced, only after they have
//! found a moment at which all promises had run out.
//!
//! The steps of the protocol:
//!
//! 1. Request. The servers write a pod's time limits into its condition `trireme.io/FencingRequested`.
//! 2. Promises. Every second, the node asks up to three other nodes, its witnesses, for a promise. A stored write of its Lease is a
//!    promise of the servers. Promises are measured on `CLOCK_MONOTONIC_RAW`, which no time daemon can slew. The node replaces a witness
//!    that has not responded for 5 s. It prefers other zones, and uses machines of servers only if no other node responds.
//! 3. Deadline. The limits count from the last promise of the servers, or of a majority of the witnesses. A guard process beside the
//!    pod's shim holds the deadline, and kills the pod then. It needs no agent and no disk.
//! 4. Declaration. When the guard has the deadline, the node writes the limits and the witnesses into the condition `trireme.io/Fenced`.
//!    While it changes them, both the old and the new ones bind it.
//! 5. Release. The servers delete a declared pod when their own promise has run out, and those of at least half of the witnesses.
//!    After a restart, a witness or server counts from its start. The pod is not evicted from an unreachable node before its release,
//!    because a Deployment or Job would replace it at once.
//! 6. Return. A killed pod starts again only after its node has written a new declaration.
//!
//! `docs/operate/fencing.md` lists the assumptions about clocks, the kernel and administrators.
//!
//! Invariant: no container of a released pod runs. It follows from these rules, which `chaos-tests/fencing-model` checks:
//!
//! 1. A promise counts from before its request on the node, and from after its grant elsewhere. So the node's view ends first.
//! 2. The pod's guard has a deadline for all terms that the API may hold, before they are written.
//! 3. A deadline that has passed is final. The pod starts again only after a new write to its status has succeeded.
//! 4. Each such write, and each release, is conditional on the pod's resource version. So only one of them succeeds.
//! 5. The servers ask everyone twice. Two equal answers prove that no promise was granted up to the moment between the rounds.
//! 6. The witnesses that consent include one of each majority.
//!
//! Map
//! - `terms.rs` the content of a declaration
//! - `promises.rs` promises that a node has received; `fence.rs` the deadline of one pod
//! - `ledger.rs` promises that a witness has granted; `release.rs` the decision of the servers
//! - `sabotage.rs` deliberate bugs for the model check and the simulator

mod fence;
mod ledger;
mod promises;
mod release;
pub mod sabotage;
mod terms;
#[cfg(test)]
mod tests;

pub use fence::{Deadline, Fence};
pub use ledger::{Ledger, Silence, Statement};
pub use promises::Promises;
pub use release::{Answers, may_release, release_delay};
pub use terms::{Limits, Terms, Witness};
