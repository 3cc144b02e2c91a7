//! Expressions of nftables rules. They are evaluated in order; the first that does not match ends the rule.

use std::borrow::Cow;

use super::numbers as n;
use crate::addresses::family::{Address, Family};
use crate::kernel::netlink::Message;

/// One of the sixteen 32-bit registers. Longer values occupy consecutive registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Register(pub u8);

impl Register {
    /// `NFT_REG32_00` is 8; register 0 is the verdict.
    fn number(self) -> u32 {
        debug_assert!(self.0 < 16);
        8 + u32::from(self.0)
    }
}

/// Verdict of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Ends the evaluation of the hook's chain.
    Accept,
    Drop,
    /// Continues after the jump to this chain.
    Return,
    Jump(String),
    Goto(String),
}

/// Header field of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    SourceAddress,
    DestinationAddress,
    SourcePort,
    DestinationPort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    NotEqual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DynsetOp {
    Add,
    /// Restarts the element's timeout.
    Update,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FibSide {
    Source,
    Destination,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expression {
    Payload {
        field: Field,
        into: Register,
    },
    L3Protocol {
        into: Register,
    },
    L4Protocol {
        into: Register,
    },
    InputInterface {
        into: Register,
    },
    OutputInterface {
        into: Register,
    },
    Mark {
        into: Register,
    },
    SetMark {
        from: Register,
    },
    ConntrackState {
        into: Register,
    },
    /// Loads the destination address of the connection's first packet.
    OriginalDestination {
        into: Register,
    },
    /// Loads the source address of the connection's first packet. Like the next three, it does not match a packet without
    /// a connection.
    ClientAddress {
        into: Register,
    },
    /// Loads the source address of the connection's replies: its destination after translation.
    ServerAddress {
        into: Register,
    },
    ServerPort {
        into: Register,
    },
    ConnectionProtocol {
        into: Register,
    },
    /// Loads the index of the input interface if the route to the source address uses it, else 0.
    ReversePath {
        into: Register,
    },
    Compare {
        register: Register,
        comparison: Comparison,
        with: Vec<u8>,
    },
    /// `into = (from & mask) ^ xor`, on `mask.len()` bytes.
    Bitwise {
        from: Register,
        into: Register,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    Immediate {
        into: Register,
        value: Vec<u8>,
    },
    /// Matches if the set contains the key that begins at `key`.
    Contains {
        set: Cow<'static, str>,
        key: Register,
    },
    /// Matches if the set does not contain the key that begins at `key`.
    Lacks {
        set: &'static str,
        key: Register,
    },
    /// Matches if the map contains the key, and loads its value into registers.
    Lookup {
        map: &'static str,
        key: Register,
        into: Register,
    },
    /// Applies the verdict that the map has for the key; does not match if the key is missing.
    VerdictMap {
        map: &'static str,
        key: Register,
    },
    Dynset {
        map: &'static str,
        op: DynsetOp,
        key: Register,
        value: Register,
        timeout_ms: u64,
    },
    /// Loads a random number below `modulus`, in native byte order.
    Random {
        into: Register,
        modulus: u32,
    },
    /// Loads 32 random bits.
    RandomBits {
        into: Register,
    },
    /// Loads the type of an address (`RTN_*`), in native byte order.
    AddressType {
        side: FibSide,
        into: Register,
    },
    Dnat {
        address: Register,
        port: Register,
    },
    Masquerade,
    RejectWithReset,
    RejectWithPortUnreachable,
    Untracked,
    Verdict(Verdict),
}

impl Expression {
    /// Encodes the expression as one element of a rule's expression list.
    pub(super) fn encode(&self, m: &mut Message, family: Family) {
        m.nested(n::rule::LIST_ELEMENT, |m| {
            m.string(n::rule::EXPRESSION_NAME, self.name());
            m.nested(n::rule::EXPRESSION_DATA, |m| self.encode_data(m, family));
        });
    }

    fn name(&self) -> &'static str {
        use Expression::*;
        match self {
            Payload { .. } => "payload",
            L3Protocol { .. }
            | L4Protocol { .. }
            | InputInterface { .. }
            | OutputInterface { .. }
            | Mark { .. }
            | RandomBits { .. }
            | SetMark { .. } => "meta",
            ConntrackState { .. }
            | OriginalDestination { .. }
            | ClientAddress { .. }
            | ServerAddress { .. }
            | ServerPort { .. }
            | ConnectionProtocol { .. } => "ct",
            Compare { .. } => "cmp",
            Bitwise { .. } => "bitwise",
            Immediate { .. } | Verdict(_) => "immediate",
            Contains { .. } | Lacks { .. } | Lookup { .. } | VerdictMap { .. } => "lookup",
            Dynset { .. } => "dynset",
            Random { .. } => "numgen",
            AddressType { .. } | ReversePath { .. } => "fib",
            Dnat { .. } => "nat",
            Masquerade => "masq",
            RejectWithReset | RejectWithPortUnreachable => "reject",
            Untracked => "notrack",
        }
    }

    fn encode_data(&self, m: &mut Message, family: Family) {
        use Expression::*;
        let (source, destination, unreachable) = match family {
            Family::V4 => (n::ct::SOURCE_IPV4, n::ct::DESTINATION_IPV4, n::reject::PORT_UNREACHABLE),
            Family::V6 => (n::ct::SOURCE_IPV6, n::ct::DESTINATION_IPV6, n::reject::PORT_UNREACHABLE_IPV6),
        };
        match self {
            Payload { field, into } => encode_payload(m, family, *field, *into),
            L3Protocol { into } => encode_meta(m, n::meta::NFPROTO, *into),
            L4Protocol { into } => encode_meta(m, n::meta::L4PROTO, *into),
            InputInterface { into } => encode_meta(m, n::meta::IIFNAME, *into),
            OutputInterface { into } => encode_meta(m, n::meta::OIFNAME, *into),
            Mark { into } => encode_meta(m, n::meta::MARK, *into),
            SetMark { from } => encode_set_mark(m, *from),
            ConntrackState { into } => encode_ct(m, n::ct::STATE, None, *into),
            OriginalDestination { into } => encode_ct(m, destination, Some(n::ct::ORIGINAL), *into),
            ClientAddress { into } => encode_ct(m, source, Some(n::ct::ORIGINAL), *into),
            ServerAddress { into } => encode_ct(m, source, Some(n::ct::REPLY), *into),
            ServerPort { into } => encode_ct(m, n::ct::SOURCE_PORT, Some(n::ct::REPLY), *into),
            ConnectionProtocol { into } => encode_ct(m, n::ct::PROTOCOL, None, *into),
            ReversePath { into } => encode_reverse_path(m, *into),
            Compare { register, comparison, with } => encode_compare(m, *register, *comparison, with),
            Bitwise { from, into, mask, xor } => encode_bitwise(m, *from, *into, mask, xor),
            Immediate { into, value } => encode_immediate(m, *into, value),
            Verdict(verdict) => encode_verdict(m, verdict),
            Contains { set, key } => encode_lookup(m, set, *key, None),
            Lacks { set, key } => encode_inverted_lookup(m, set, *key),
            Lookup { map, key, into } => encode_lookup(m, map, *key, Some(into.number())),
            VerdictMap { map, key } => encode_lookup(m, map, *key, Some(0)),
            Dynset { map, op, key, value, timeout_ms } => {
                encode_dynset(m, map, *op, *key, *value, *timeout_ms)
            }
            Random { into, modulus } => encode_random(m, *into, *modulus),
            RandomBits { into } => encode_meta(m, n::meta::PRANDOM, *into),
            AddressType { side, into } => encode_fib(m, *side, *into),
            Dnat { address, port } => encode_dnat(m, family, *address, *port),
            Masquerade => m.be32(n::nat::MASQUERADE_FLAGS, n::nat::RANDOM_FULLY),
            RejectWithReset => m.be32(n::reject::TYPE, n::reject::TCP_RESET),
            RejectWithPortUnreachable => {
                m.be32(n::reject::TYPE, n::reject::ICMP_UNREACHABLE);
                m.attribute(n::reject::ICMP_CODE, &[unreachable]);
            }
            Untracked => {}
        }
    }
}

impl Verdict {
    /// Encodes the verdict as an `NFTA_DATA_VERDICT` attribute.
    pub(super) fn encode(&self, m: &mut Message) {
        let (code, chain) = match self {
            Verdict::Accept => (n::verdict::ACCEPT, None),
            Verdict::Drop => (n::verdict::DROP, None),
            Verdict::Return => (n::verdict::RETURN, None),
            Verdict::Jump(chain) => (n::verdict::JUMP, Some(chain)),
            Verdict::Goto(chain) => (n::verdict::GOTO, Some(chain)),
        };
        m.nested(n::data::VERDICT, |m| {
            m.be32(n::data::VERDICT_CODE, code as u32);
            if let Some(chain) = chain {
                m.string(n::data::VERDICT_CHAIN, chain);
            }
        });
    }
}

fn encode_payload(m: &mut Message, family: Family, field: Field, into: Register) {
    // The destination follows the source.
    let source = if family == Family::V4 { 12 } else { 8 };
    let address_len = u32::from(family.address_len());
    let (base, offset, len) = match field {
        Field::SourceAddress => (n::payload::NETWORK_HEADER, source, address_len),
        Field::DestinationAddress => (n::payload::NETWORK_HEADER, source + address_len, address_len),
        Field::SourcePort => (n::payload::TRANSPORT_HEADER, 0, 2),
        Field::DestinationPort => (n::payload::TRANSPORT_HEADER, 2, 2),
    };
    m.be32(n::payload::DREG, into.number());
    m.be32(n::payload::BASE, base);
    m.be32(n::payload::OFFSET, offset);
    m.be32(n::payload::LEN, len);
}

fn encode_meta(m: &mut Message, key: u32, into: Register) {
    m.be32(n::meta::KEY, key);
    m.be32(n::meta::DREG, into.number());
}

fn encode_set_mark(m: &mut Message, from: Register) {
    m.be32(n::meta::KEY, n::meta::MARK);
    m.be32(n::meta::SREG, from.number());
}

fn encode_ct(m: &mut Message, key: u32, direction: Option<u8>, into: Register) {
    m.be32(n::ct::DREG, into.number());
    m.be32(n::ct::KEY, key);
    if let Some(direction) = direction {
        m.attribute(n::ct::DIRECTION, &[direction]);
    }
}

fn encode_compare(m: &mut Message, register: Register, comparison: Comparison, with: &[u8]) {
    m.be32(n::compare::SREG, register.number());
    m.be32(
        n::compare::OP,
        match comparison {
            Comparison::Equal => n::compare::EQUAL,
            Comparison::NotEqual => n::compare::NOT_EQUAL,
        },
    );
    m.nested(n::compare::DATA, |m| m.attribute(n::data::VALUE, with));
}

fn encode_bitwise(m: &mut Message, from: Register, into: Register, mask: &[u8], xor: &[u8]) {
    m.be32(n::bitwise::SREG, from.number());
    m.be32(n::bitwise::DREG, into.number());
    m.be32(n::bitwise::LEN, mask.len() as u32);
    m.nested(n::bitwise::MASK, |m| m.attribute(n::data::VALUE, mask));
    m.nested(n::bitwise::XOR, |m| m.attribute(n::data::VALUE, xor));
}

fn encode_immediate(m: &mut Message, into: Register, value: &[u8]) {
    m.be32(n::immediate::DREG, into.number());
    m.nested(n::immediate::DATA, |m| m.attribute(n::data::VALUE, value));
}

fn encode_verdict(m: &mut Message, verdict: &Verdict) {
    m.be32(n::immediate::DREG, 0);
    m.nested(n::immediate::DATA, |m| verdict.encode(m));
}

fn encode_lookup(m: &mut Message, set: &str, key: Register, into: Option<u32>) {
    m.string(n::lookup::SET, set);
    m.be32(n::lookup::SREG, key.number());
    if let Some(into) = into {
        m.be32(n::lookup::DREG, into);
    }
}

fn encode_inverted_lookup(m: &mut Message, set: &str, key: Register) {
    encode_lookup(m, set, key, None);
    m.be32(n::lookup::FLAGS, n::lookup::INVERTED);
}

fn encode_dynset(m: &mut Message, map: &str, op: DynsetOp, key: Register, value: Register, timeout_ms: u64) {
    m.string(n::dynset::SET, map);
    m.be32(
        n::dynset::OP,
        match op {
            DynsetOp::Add => n::dynset::ADD,
            DynsetOp::Update => n::dynset::UPDATE,
            DynsetOp::Delete => n::dynset::DELETE,
        },
    );
    m.be32(n::dynset::SREG_KEY, key.number());
    m.be32(n::dynset::SREG_DATA, value.number());
    m.be64(n::dynset::TIMEOUT, timeout_ms);
}

fn encode_random(m: &mut Message, into: Register, modulus: u32) {
    m.be32(n::numgen::DREG, into.number());
    m.be32(n::numgen::MODULUS, modulus);
    m.be32(n::numgen::TYPE, n::numgen::RANDOM);
}

fn encode_fib(m: &mut Message, side: FibSide, into: Register) {
    m.be32(n::fib::DREG, into.number());
    m.be32(n::fib::RESULT, n::fib::ADDRESS_TYPE);
    m.be32(
        n::fib::FLAGS,
        match side {
            FibSide::Source => n::fib::SOURCE,
            FibSide::Destination => n::fib::DESTINATION,
        },
    );
}

fn encode_reverse_path(m: &mut Message, into: Register) {
    m.be32(n::fib::DREG, into.number());
    m.be32(n::fib::RESULT, n::fib::OUTPUT_INTERFACE);
    m.be32(n::fib::FLAGS, n::fib::SOURCE | n::fib::INPUT_INTERFACE);
}

fn encode_dnat(m: &mut Message, family: Family, address: Register, port: Register) {
    m.be32(n::nat::TYPE, n::nat::DNAT);
    m.be32(n::nat::FAMILY, family.number().into());
    m.be32(n::nat::REG_ADDRESS, address.number());
    m.be32(n::nat::REG_PORT, port.number());
}

/// Shorthands for common expressions.
impl Expression {
    pub fn equal(register: Register, with: impl Into<Vec<u8>>) -> Self {
        Expression::Compare { register, comparison: Comparison::Equal, with: with.into() }
    }

    pub fn not_equal(register: Register, with: impl Into<Vec<u8>>) -> Self {
        Expression::Compare { register, comparison: Comparison::NotEqual, with: with.into() }
    }

    /// Matches packets to (or from) an address of this node. Uses the last register.
    pub fn is_local(side: FibSide) -> [Self; 2] {
        let r = Register(15);
        [Expression::AddressType { side, into: r }, Self::equal(r, n::fib::LOCAL.to_ne_bytes())]
    }

    /// Matches packets not to (or not from) an address of this node. Uses the last register.
    pub fn is_not_local(side: FibSide) -> [Self; 2] {
        let r = Register(15);
        [Expression::AddressType { side, into: r }, Self::not_equal(r, n::fib::LOCAL.to_ne_bytes())]
    }

    /// Matches packets with the conntrack state `invalid`. Uses the last register.
    pub fn is_invalid() -> [Self; 3] {
        Self::has_state(n::ct::STATE_INVALID)
    }

    /// Matches the packets of a connection until its first reply. Uses the last register.
    pub fn is_new() -> [Self; 3] {
        Self::has_state(n::ct::STATE_NEW)
    }

    /// Matches the packets of established connections, and related ones such as ICMP errors.
    pub fn is_established() -> [Self; 3] {
        Self::has_state(n::ct::STATE_ESTABLISHED | n::ct::STATE_RELATED)
    }

    /// Matches invalid and untracked packets. Uses the last register.
    pub fn has_no_connection() -> [Self; 3] {
        Self::has_state(n::ct::STATE_INVALID | n::ct::STATE_UNTRACKED)
    }

    fn has_state(states: u32) -> [Self; 3] {
        let r = Register(15);
        [
            Expression::ConntrackState { into: r },
            Expression::Bitwise { from: r, into: r, mask: states.to_ne_bytes().to_vec(), xor: vec![0; 4] },
            Self::not_equal(r, [0; 4]),
        ]
    }

    /// Matches an address inside (or outside) a network. Uses the last registers.
    pub fn within(field: Field, network: ipnet::IpNet, comparison: Comparison) -> [Self; 3] {
        let r = Register(16 - network.family().words());
        let mask = network.netmask().bytes();
        [
            Expression::Payload { field, into: r },
            Expression::Bitwise { from: r, into: r, xor: vec![0; mask.len()], mask },
            Expression::Compare { register: r, comparison, with: network.bytes() },
        ]
    }
}
