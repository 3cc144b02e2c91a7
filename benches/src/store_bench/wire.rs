//! Protobuf messages of etcd's v3 API that the benchmarks use, encoded by hand.
//!
//! Field numbers are those of etcd's `rpc.proto` and `kv.proto`. Members of the store (`member.rs`) accept the same
//! messages, so that one client measures both.

use bytes::Bytes;

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";
/// Command for a member of the store, as text; see `member.rs`.
pub const COMMAND: &str = "/trireme.Bench/Command";

/// All methods.
pub const METHODS: &[&str] = &[PUT, RANGE, WATCH, STATUS, MOVE_LEADER, COMMAND];

/// Size of the gRPC prefix of a message in bytes: compression flag and length.
pub const PREFIX: usize = 5;

/// Builds a message, with space for its gRPC prefix.
pub struct MessageBuilder(Vec<u8>);

impl MessageBuilder {
    pub fn new(capacity: usize) -> MessageBuilder {
        let mut out = Vec::with_capacity(PREFIX + capacity);
        out.extend_from_slice(&[0; PREFIX]);
        MessageBuilder(out)
    }

    pub fn int(&mut self, field: u64, value: u64) -> &mut MessageBuilder {
        if value > 0 {
            varint(&mut self.0, field << 3);
            varint(&mut self.0, value);
        }
        self
    }

    pub fn bytes(&mut self, field: u64, value: &[u8]) -> &mut MessageBuilder {
        varint(&mut self.0, field << 3 | 2);
        varint(&mut self.0, value.len() as u64);
        self.0.extend_from_slice(value);
        self
    }

    /// Appends bytes without a field header.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut MessageBuilder {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Encoded fields without the prefix, for use in another message.
    pub fn inner(&self) -> &[u8] {
        &self.0[PREFIX..]
    }

    pub fn finish(mut self) -> Bytes {
        let len = (self.0.len() - PREFIX) as u32;
        self.0[1..PREFIX].copy_from_slice(&len.to_be_bytes());
        Bytes::from(self.0)
    }
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Value of a received field.
pub enum Value<'a> {
    Int(u64),
    Bytes(&'a [u8]),
}

/// Iterates over the fields of a message. Ends at invalid data.
pub struct Fields<'a>(pub &'a [u8]);

impl Fields<'_> {
    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.0.split_first()?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u64, Value<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let tag = self.varint()?;
        let value = match tag & 7 {
            0 => Value::Int(self.varint()?),
            2 => {
                let len = self.varint()? as usize;
                let (bytes, rest) = self.0.split_at_checked(len)?;
                self.0 = rest;
                Value::Bytes(bytes)
            }
            _ => return None,
        };
        Some((tag >> 3, value))
    }
}

/// Encodes a `PutRequest`.
pub fn put_request(key: &str, value: &[u8]) -> Bytes {
    let mut message = MessageBuilder::new(key.len() + value.len() + 40);
    message.bytes(1, key.as_bytes()).bytes(2, value);
    message.finish()
}

/// Decoded `PutRequest`.
#[derive(Default)]
pub struct Put<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
}

pub fn read_put(message: &[u8]) -> Put<'_> {
    let mut put = Put::default();
    for field in Fields(message) {
        match field {
            (1, Value::Bytes(key)) => put.key = key,
            (2, Value::Bytes(value)) => put.value = value,
            _ => {}
        }
    }
    put
}

/// Encodes a linearizable `RangeRequest` for one key.
pub fn get_request(key: &str) -> Bytes {
    let mut message = MessageBuilder::new(key.len() + 8);
    message.bytes(1, key.as_bytes());
    message.finish()
}

/// Encodes a `WatchRequest` for a prefix.
pub fn watch_request(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let mut create = MessageBuilder::new(128);
    create.bytes(1, prefix.as_bytes()).bytes(2, &end);
    let mut message = MessageBuilder::new(160);
    message.bytes(1, create.inner());
    message.finish()
}

/// Decodes the prefix of a `WatchRequest`.
pub fn read_watch(message: &[u8]) -> String {
    String::from_utf8_lossy(first_bytes(first_bytes(message))).into_owned()
}

/// Encodes a `KeyValue`.
pub fn key_value(key: &[u8], created: u64, revision: u64, value: &[u8]) -> MessageBuilder {
    let mut message = MessageBuilder::new(key.len() + value.len() + 40);
    message.bytes(1, key).int(2, created).int(3, revision).bytes(5, value);
    message
}

/// Encodes a `ResponseHeader`.
pub fn header(member: u64, revision: u64, term: u64) -> MessageBuilder {
    let mut message = MessageBuilder::new(40);
    message.int(2, member).int(3, revision).int(4, term);
    message
}

/// Decoded `WatchResponse`.
pub enum WatchResponse<'a> {
    Created,
    Canceled,
    /// Revision and value of each event.
    Events(Vec<(u64, &'a [u8])>),
}

pub fn read_watched(message: &[u8]) -> WatchResponse<'_> {
    let mut events = Vec::new();
    for field in Fields(message) {
        match field {
            (3, Value::Int(1)) => return WatchResponse::Created,
            (4, Value::Int(1)) => return WatchResponse::Canceled,
            (11, Value::Bytes(event)) => {
                let kv = Fields(event).find_map(|field| match field {
                    (2, Value::Bytes(kv)) => Some(kv),
                    _ => None,
                });
                events.push(read_key_value(kv.unwrap_or_default()));
            }
            _ => {}
        }
    }
    WatchResponse::Events(events)
}

/// Decodes revision and value of a `KeyValue`.
fn read_key_value(message: &[u8]) -> (u64, &[u8]) {
    let (mut revision, mut value): (u64, &[u8]) = (0, &[]);
    for field in Fields(message) {
        match field {
            (3, Value::Int(found)) => revision = found,
            (5, Value::Bytes(found)) => value = found,
            _ => {}
        }
    }
    (revision, value)
}

/// First field of a message; empty if it does not contain bytes.
pub fn first_bytes(message: &[u8]) -> &[u8] {
    match Fields(message).next() {
        Some((_, Value::Bytes(bytes))) => bytes,
        _ => &[],
    }
}

/// Decodes the value in a `RangeResponse` for one key.
pub fn read_range(message: &[u8]) -> Option<&[u8]> {
    Fields(message).find_map(|field| match field {
        (2, Value::Bytes(kv)) => Some(read_key_value(kv).1),
        _ => None,
    })
}

/// Decodes the ids of member and leader in a `StatusResponse`; 0 for no leader.
pub fn read_status(message: &[u8]) -> (u64, u64) {
    let mut member = 0;
    let mut leader = 0;
    for field in Fields(message) {
        match field {
            (1, Value::Bytes(header)) => {
                let own = Fields(header).find_map(|field| match field {
                    (2, Value::Int(id)) => Some(id),
                    _ => None,
                });
                member = own.unwrap_or(0);
            }
            (4, Value::Int(id)) => leader = id,
            _ => {}
        }
    }
    (member, leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_messages_can_be_decoded() {
        let bytes = put_request("/a", &[7; 300]);
        assert_eq!(bytes[1..PREFIX], ((bytes.len() - PREFIX) as u32).to_be_bytes());
        let put = read_put(&bytes[PREFIX..]);
        assert_eq!((put.key, put.value.len()), (&b"/a"[..], 300));
        let watch = watch_request("/pods/");
        assert_eq!(read_watch(&watch[PREFIX..]), "/pods/");
        let kv = key_value(b"/a", 3, 70_000, b"value");
        let mut event = MessageBuilder::new(0);
        event.bytes(2, kv.inner());
        let mut response = MessageBuilder::new(0);
        response.bytes(11, event.inner());
        let WatchResponse::Events(events) = read_watched(response.inner()) else { panic!("events") };
        assert_eq!(events, vec![(70_000, &b"value"[..])]);
    }
}
