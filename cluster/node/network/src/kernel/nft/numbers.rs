// A table of facts.
//! Constants of the nf_tables netlink interface (`include/uapi/linux/netfilter/nf_tables.h`).
#![allow(missing_docs)]

pub const SUBSYSTEM: u16 = 10;
pub const BATCH_BEGIN: u16 = 16;
pub const BATCH_END: u16 = 17;

/// `NF_INET_*`.
pub mod hook {
    pub const PREROUTING: u32 = 0;
    pub const INPUT: u32 = 1;
    pub const FORWARD: u32 = 2;
    pub const OUTPUT: u32 = 3;
    pub const POSTROUTING: u32 = 4;
}

pub mod message {
    pub const NEW_TABLE: u16 = 0;
    pub const DELETE_TABLE: u16 = 2;
    pub const NEW_CHAIN: u16 = 3;
    pub const GET_CHAIN: u16 = 4;
    pub const DELETE_CHAIN: u16 = 5;
    pub const NEW_RULE: u16 = 6;
    pub const GET_RULE: u16 = 7;
    pub const DELETE_RULE: u16 = 8;
    pub const NEW_SET: u16 = 9;
    pub const DELETE_SET: u16 = 11;
    pub const NEW_ELEMENT: u16 = 12;
    pub const DELETE_ELEMENT: u16 = 14;
}

pub mod table {
    pub const NAME: u16 = 1;
}

pub mod chain {
    pub const TABLE: u16 = 1;
    pub const NAME: u16 = 3;
    pub const HOOK: u16 = 4;
    pub const POLICY: u16 = 5;
    pub const USE: u16 = 6;
    pub const TYPE: u16 = 7;
    pub const HOOK_NUMBER: u16 = 1;
    pub const HOOK_PRIORITY: u16 = 2;
}

pub mod rule {
    pub const TABLE: u16 = 1;
    pub const CHAIN: u16 = 2;
    pub const HANDLE: u16 = 3;
    pub const EXPRESSIONS: u16 = 4;
    pub const POSITION: u16 = 6;
    pub const USER_DATA: u16 = 7;
    pub const USER_DATA_COMMENT: u8 = 0;
    pub const LIST_ELEMENT: u16 = 1;
    pub const EXPRESSION_NAME: u16 = 1;
    pub const EXPRESSION_DATA: u16 = 2;
}

/// A match or target of iptables (`nf_tables_compat.h`).
pub mod extension {
    pub const NAME: u16 = 1;
    pub const INFO: u16 = 3;
}

pub mod set {
    pub const TABLE: u16 = 1;
    pub const NAME: u16 = 2;
    pub const FLAGS: u16 = 3;
    pub const KEY_TYPE: u16 = 4;
    pub const KEY_LEN: u16 = 5;
    pub const DATA_TYPE: u16 = 6;
    pub const DATA_LEN: u16 = 7;
    pub const DESCRIPTION: u16 = 9;
    pub const ID: u16 = 10;
    pub const DESCRIPTION_SIZE: u16 = 1;
    pub const DESCRIPTION_PARTS: u16 = 2;
    pub const LIST_PART: u16 = 1;
    pub const PART_LEN: u16 = 1;
    pub const FLAG_INTERVAL: u32 = 0x4;
    pub const FLAG_MAP: u32 = 0x8;
    pub const FLAG_TIMEOUT: u32 = 0x10;
    pub const FLAG_DYNAMIC: u32 = 0x20;
    pub const FLAG_CONCATENATION: u32 = 0x80;
}

pub mod element {
    pub const LIST_TABLE: u16 = 1;
    pub const LIST_SET: u16 = 2;
    pub const LIST_ELEMENTS: u16 = 3;
    pub const KEY: u16 = 1;
    pub const DATA: u16 = 2;
    pub const LIST_ELEMENT: u16 = 1;
    pub const FLAGS: u16 = 3;
    pub const KEY_END: u16 = 10;
    pub const FLAG_INTERVAL_END: u32 = 0x1;
}

pub mod data {
    pub const VALUE: u16 = 1;
    pub const VERDICT: u16 = 2;
    pub const VERDICT_CODE: u16 = 1;
    pub const VERDICT_CHAIN: u16 = 2;
    pub const TYPE_VERDICT: u32 = 0xffff_ff00;
    // Data types of the `nft` command; a concatenation has six bits for each part.
    pub const TYPE_BITS: u32 = 6;
    pub const TYPE_IPV4_ADDRESS: u32 = 7;
    pub const TYPE_IPV6_ADDRESS: u32 = 8;
    pub const TYPE_PROTOCOL: u32 = 12;
    pub const TYPE_PORT: u32 = 13;
    pub const TYPE_MARK: u32 = 19;
}

pub mod verdict {
    pub const DROP: i32 = 0;
    pub const ACCEPT: i32 = 1;
    pub const JUMP: i32 = -3;
    pub const GOTO: i32 = -4;
    pub const RETURN: i32 = -5;
}

pub mod payload {
    pub const DREG: u16 = 1;
    pub const BASE: u16 = 2;
    pub const OFFSET: u16 = 3;
    pub const LEN: u16 = 4;
    pub const NETWORK_HEADER: u32 = 1;
    pub const TRANSPORT_HEADER: u32 = 2;
}

pub mod meta {
    pub const DREG: u16 = 1;
    pub const KEY: u16 = 2;
    pub const SREG: u16 = 3;
    pub const MARK: u32 = 3;
    pub const IIFNAME: u32 = 6;
    pub const OIFNAME: u32 = 7;
    pub const NFPROTO: u32 = 15;
    pub const L4PROTO: u32 = 16;
    pub const PRANDOM: u32 = 24;
}

pub mod ct {
    pub const DREG: u16 = 1;
    pub const KEY: u16 = 2;
    pub const DIRECTION: u16 = 3;
    pub const STATE: u32 = 0;
    pub const PROTOCOL: u32 = 10;
    pub const SOURCE_PORT: u32 = 11;
    pub const SOURCE_IPV4: u32 = 19;
    pub const DESTINATION_IPV4: u32 = 20;
    pub const SOURCE_IPV6: u32 = 21;
    pub const DESTINATION_IPV6: u32 = 22;
    pub const ORIGINAL: u8 = 0;
    pub const REPLY: u8 = 1;
    /// `NF_CT_STATE_INVALID_BIT`.
    pub const STATE_INVALID: u32 = 1;
    /// `NF_CT_STATE_BIT(IP_CT_ESTABLISHED)`.
    pub const STATE_ESTABLISHED: u32 = 2;
    /// `NF_CT_STATE_BIT(IP_CT_RELATED)`.
    pub const STATE_RELATED: u32 = 4;
    /// `NF_CT_STATE_BIT(IP_CT_NEW)`.
    pub const STATE_NEW: u32 = 8;
    /// `NF_CT_STATE_UNTRACKED_BIT`.
    pub const STATE_UNTRACKED: u32 = 64;
}

pub mod compare {
    pub const SREG: u16 = 1;
    pub const OP: u16 = 2;
    pub const DATA: u16 = 3;
    pub const EQUAL: u32 = 0;
    pub const NOT_EQUAL: u32 = 1;
}

pub mod bitwise {
    pub const SREG: u16 = 1;
    pub const DREG: u16 = 2;
    pub const LEN: u16 = 3;
    pub const MASK: u16 = 4;
    pub const XOR: u16 = 5;
}

pub mod immediate {
    pub const DREG: u16 = 1;
    pub const DATA: u16 = 2;
}

pub mod lookup {
    pub const SET: u16 = 1;
    pub const SREG: u16 = 2;
    pub const DREG: u16 = 3;
    pub const FLAGS: u16 = 5;
    pub const INVERTED: u32 = 1;
}

pub mod dynset {
    pub const SET: u16 = 1;
    pub const OP: u16 = 3;
    pub const SREG_KEY: u16 = 4;
    pub const SREG_DATA: u16 = 5;
    pub const TIMEOUT: u16 = 6;
    pub const ADD: u32 = 0;
    pub const UPDATE: u32 = 1;
    pub const DELETE: u32 = 2;
}

pub mod nat {
    pub const TYPE: u16 = 1;
    pub const FAMILY: u16 = 2;
    pub const REG_ADDRESS: u16 = 3;
    pub const REG_PORT: u16 = 5;
    pub const DNAT: u32 = 1;
    pub const MASQUERADE_FLAGS: u16 = 1;
    /// `NF_NAT_RANGE_PROTO_RANDOM_FULLY`.
    pub const RANDOM_FULLY: u32 = 16;
}

pub mod reject {
    pub const TYPE: u16 = 1;
    pub const ICMP_CODE: u16 = 2;
    pub const ICMP_UNREACHABLE: u32 = 0;
    pub const TCP_RESET: u32 = 1;
    pub const PORT_UNREACHABLE: u8 = 3;
    pub const PORT_UNREACHABLE_IPV6: u8 = 4;
}

pub mod numgen {
    pub const DREG: u16 = 1;
    pub const MODULUS: u16 = 2;
    pub const TYPE: u16 = 3;
    pub const RANDOM: u32 = 1;
}

pub mod fib {
    pub const DREG: u16 = 1;
    pub const RESULT: u16 = 2;
    pub const FLAGS: u16 = 3;
    pub const OUTPUT_INTERFACE: u32 = 1;
    pub const ADDRESS_TYPE: u32 = 3;
    pub const SOURCE: u32 = 1;
    pub const DESTINATION: u32 = 2;
    pub const INPUT_INTERFACE: u32 = 8;
    /// `RTN_LOCAL`.
    pub const LOCAL: u32 = 2;
}
