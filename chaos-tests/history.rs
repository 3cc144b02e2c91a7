//! History of a run, recorded by the simulator or by clients of real processes: one JSON record per line, in the order
//! in which the events happened.

use std::io::{self, BufRead, Write};

use serde::{Deserialize, Serialize};

/// Identifies a written value: each put of a run has a token of its own.
pub type Token = u64;

/// One line of a history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Milliseconds since the start of the run.
    pub at_ms: u64,
    #[serde(flatten)]
    pub what: What,
}

/// Content of a record, by type.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum What {
    /// A client starts an operation.
    Invoke { op: u64, client: u64, member: u64, call: Call },
    /// The operation returns. Without this record its outcome is unknown.
    Return { op: u64, outcome: Outcome },
    /// A member reports the leader of a term. `start` identifies the start of the member's process.
    Leader { member: u64, start: u64, leader: u64, term: u64 },
    /// Checksum of a member's state at a revision.
    State { member: u64, revision: u64, hash: u64 },
    /// A committed entry of a member's log.
    Log { member: u64, index: u64, term: u64, check: u64 },
    /// A watch starts after revision `from`. It selects keys with the prefix and, if `node` is set, objects whose field
    /// `node` has or had this value (see [`node_of`]).
    Watch { watch: u64, member: u64, prefix: String, from: u64, node: Option<u64> },
    /// A watch delivers an event.
    Event(Event),
    /// Progress notice of a watch: all events up to a revision were delivered.
    Progress { watch: u64, revision: u64 },
    /// A watch ends. `whole`: all events of the last revision were received before.
    End { watch: u64, reason: String, whole: bool },
    /// All objects of a member at the end of the run, after all faults were healed.
    Final { member: u64, revision: u64, objects: Vec<Seen> },
    /// An injected fault.
    Fault { text: String },
    /// A violation that was detected during the run.
    Problem { text: String },
}

/// Watch event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    pub watch: u64,
    pub revision: u64,
    pub key: String,
    /// Delete event if true, put event if false.
    pub delete: bool,
    /// Token of the object; for a delete event, of the deleted object.
    pub token: Token,
    pub previous: Option<Token>,
    /// Epoch, if the object is a lease.
    pub epoch: Option<String>,
}

/// Request of a client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum Call {
    /// A linearizable read of these keys at one revision.
    Read { keys: Vec<String> },
    /// A transaction.
    Txn { preconditions: Vec<Precondition>, ops: Vec<Op> },
}

/// Precondition of a transaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "precondition", rename_all = "snake_case")]
pub enum Precondition {
    Absent {
        key: String,
    },
    /// The key was last written at this revision, with this token.
    At {
        key: String,
        revision: u64,
        token: Token,
    },
    Lease {
        key: String,
        epoch: String,
    },
}

/// Operation of a transaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Op {
    Put {
        key: String,
        token: Token,
        #[serde(default)]
        epoch: Option<String>,
        /// The object has a time to live.
        #[serde(default)]
        expires: bool,
    },
    Delete {
        key: String,
    },
}

impl Op {
    /// Key that the operation changes.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Op::Put { key, .. } | Op::Delete { key } => key,
        }
    }
}

/// Outcome of an operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// Objects at one revision; 0 if the response does not contain the revision.
    Read {
        revision: u64,
        seen: Vec<Seen>,
    },
    Applied {
        revision: u64,
    },
    /// Not applied: a precondition failed, or the key to delete does not exist. `current` is the key's revision, 0 if the
    /// response does not contain it.
    Conflict {
        key: String,
        current: Option<u64>,
    },
    /// Not applied: the lease has another epoch.
    StaleEpoch {
        key: String,
        current: Option<String>,
    },
    /// Not applied, for a reason that is independent of the data.
    Rejected {
        reason: String,
    },
    /// May have been applied, or may still be applied.
    Unknown {
        reason: String,
    },
    /// A read without a result.
    Failed {
        reason: String,
    },
}

/// Result of reading a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Seen {
    pub key: String,
    /// Revision and token; `None` if the key does not exist.
    pub found: Option<(u64, Token)>,
}

/// Value of the field `node` of the object with this token.
#[must_use]
pub fn node_of(token: Token) -> u64 {
    token % 3
}

/// Writes a history.
///
/// # Errors
/// The output cannot be written.
pub fn write(records: &[Record], mut out: impl Write) -> io::Result<()> {
    for record in records {
        serde_json::to_writer(&mut out, record)?;
        out.write_all(b"\n")?;
    }
    out.flush()
}

/// Reads a history.
///
/// # Errors
/// The input cannot be read, or a line is not a record.
pub fn read(input: impl BufRead) -> io::Result<Vec<Record>> {
    let mut records = Vec::new();
    for (number, line) in input.lines().enumerate() {
        let record = serde_json::from_str(&line?)
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, format!("line {}: {e}", number + 1)))?;
        records.push(record);
    }
    Ok(records)
}
