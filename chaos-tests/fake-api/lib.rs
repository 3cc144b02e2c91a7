//! Kubernetes API in memory, for tests and simulations. Defaults, validation, patches, deletion and discovery are those of
//! the crate `api`. Storage, watches and routing are simple replacements, so that a test decides when a client sees a change.
//! There is no authentication, authorization or server-side apply.
//!
//! A test uses [`FakeApi`]. A simulation uses a [`Store`], and gives each client its own [`Connection`] with faults.
//!
//! | file | content |
//! |---|---|
//! | `store.rs` | objects and their history |
//! | `verbs.rs`, `admission.rs` | validated writes; the few admission plugins that controllers depend on |
//! | `connection.rs` | faults between a client and the API |
//! | `routes.rs`, `watch.rs` | requests of clients; their watches |
//! | `describe.rs` | changes as lines of a timeline |
//! | `front.rs` | a test's control of requests: outages, replaced responses, and a log |
//! | `handle.rs` | [`FakeApi`]: a test's access to all of this |

mod admission;
mod connection;
mod describe;
mod front;
mod handle;
mod routes;
mod store;
mod verbs;
mod watch;

pub use connection::{Connection, Delivery};
pub use describe::timeline;
pub use front::Request;
pub use handle::FakeApi;
pub use routes::connect;
pub use store::{Author, Change, Object, Settings, Store, Target, condition};
