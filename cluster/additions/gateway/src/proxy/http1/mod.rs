//! HTTP/1.1 towards clients and backends.
//!
//! The proxy has its own implementation, because it must accept the messages that nginx accepts and pass their targets on
//! unchanged. One task drives both connections of a request. Each message is parsed and written anew, with one framing
//! header, so that the two sides cannot disagree on its end.
//!
//! - `head` parses and writes heads; `reader` and `writer` are the two directions of a connection, with their framing
//! - `incoming` reads the requests of a client

pub mod head;
pub mod incoming;
pub mod reader;
pub mod writer;
