//! Reads base chains, also those of other programs.

use std::collections::BTreeSet;
use std::fmt;

use super::batch::Batch;
use super::numbers as n;
use crate::addresses::family::Family;
use crate::kernel::netlink::{Attributes, Message, RequestError, Socket};

const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_DUMP: u16 = 0x300;

/// A chain that is attached to a netfilter hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseChain {
    /// `ip`, `ip6` or `inet`.
    pub family: &'static str,
    pub table: String,
    pub name: String,
    /// `NF_INET_*`.
    pub hook: u32,
    /// Packets that no rule accepts are dropped.
    pub drops: bool,
}

impl BaseChain {
    /// Returns whether the chain has the family and the name of a chain of iptables.
    pub fn is_of_iptables(&self) -> bool {
        self.family != "inet" && matches!(self.name.as_str(), "INPUT" | "FORWARD" | "OUTPUT")
    }

    /// Returns whether packets of this family pass the chain.
    pub(crate) fn filters(&self, family: Family) -> bool {
        self.family == "inet" || self.family == family.nft_name()
    }

    /// Returns the `NFPROTO_*` of its table.
    pub(crate) fn family_number(&self) -> u8 {
        let family = [Family::V4, Family::V6].into_iter().find(|family| family.nft_name() == self.family);
        family.map_or(libc::NFPROTO_INET as u8, Family::number)
    }
}

/// Names the chain as `nft` does.
impl fmt::Display for BaseChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.family, self.table, self.name)
    }
}

/// Returns the base chains of all tables that IP packets pass.
pub fn dump_base_chains(socket: &Socket) -> Result<Vec<BaseChain>, RequestError> {
    let mut chains = Vec::new();
    socket.dump(&request(n::message::GET_CHAIN, libc::NFPROTO_UNSPEC, |_| ()), |body| {
        chains.extend(decode_chain(body))
    })?;
    Ok(chains)
}

/// Removes the tables with base chains that `is_unwanted` accepts, by their family and name.
pub fn remove_tables(
    socket: &Socket,
    is_unwanted: impl Fn(Family, &str) -> bool,
) -> Result<(), RequestError> {
    let tables: BTreeSet<_> =
        dump_base_chains(socket)?.into_iter().map(|chain| (chain.family, chain.table)).collect();
    for (family_name, name) in tables {
        let family = [Family::V4, Family::V6].into_iter().find(|family| family.nft_name() == family_name);
        if let Some(family) = family.filter(|family| is_unwanted(*family, &name)) {
            let mut batch = Batch::new(family, &name);
            batch.add_table();
            batch.delete_table();
            batch.commit(socket)?;
        }
    }
    Ok(())
}

pub(super) fn request(kind: u16, family: libc::c_int, body: impl FnOnce(&mut Message)) -> Message {
    let mut message = Message::default();
    message.push(n::SUBSYSTEM << 8 | kind, NLM_F_REQUEST | NLM_F_DUMP, 1, |m| {
        m.raw(&[family as u8, 0, 0, 0]);
        body(m);
    });
    message
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned()
}

pub(super) fn number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}

/// Decodes a chain; `None` if it has no hook, or another family.
fn decode_chain(body: &[u8]) -> Option<BaseChain> {
    let attributes = Attributes(body.get(4..)?);
    let family = match libc::c_int::from(*body.first()?) {
        libc::NFPROTO_IPV4 => "ip",
        libc::NFPROTO_IPV6 => "ip6",
        libc::NFPROTO_INET => "inet",
        _ => return None,
    };
    Some(BaseChain {
        family,
        table: text(attributes.find(n::chain::TABLE)?),
        name: text(attributes.find(n::chain::NAME)?),
        hook: number(attributes.nested(n::chain::HOOK)?.find(n::chain::HOOK_NUMBER)?)?,
        drops: number(attributes.find(n::chain::POLICY)?)? == n::verdict::DROP as u32,
    })
}

pub(super) fn comment(data: &[u8]) -> Option<String> {
    let [kind, length, rest @ ..] = data else { return None };
    let (own, others) = rest.split_at_checked(usize::from(*length))?;
    if *kind == n::rule::USER_DATA_COMMENT { Some(text(own)) } else { comment(others) }
}

#[cfg(test)]
mod tests {
    use super::super::batch::comment_data;
    use super::*;

    #[test]
    fn comments_are_found_in_user_data() {
        let own = comment_data("trireme pods");
        assert_eq!(own[..2], [0, 13]);
        let other = [&[7, 2, 1, 2][..], &own].concat();
        for (data, expected) in [
            (&own[..], Some("trireme pods")),
            (&other, Some("trireme pods")),
            (&[0, 9, 1], None),
            (&[], None),
        ] {
            assert_eq!(comment(data).as_deref(), expected, "{data:?}");
        }
    }

    #[test]
    fn only_chains_with_a_hook_are_decoded() {
        let mut message = Message::default();
        message.raw(&[2, 0, 0, 0]);
        message.string(n::chain::TABLE, "filter");
        message.string(n::chain::NAME, "FORWARD");
        assert_eq!(decode_chain(message.as_bytes()), None);
        message.nested(n::chain::HOOK, |m| m.be32(n::chain::HOOK_NUMBER, 2));
        message.be32(n::chain::POLICY, 0);
        let chain = decode_chain(message.as_bytes()).expect("a base chain");
        assert_eq!((chain.name.as_str(), chain.hook, chain.drops), ("FORWARD", 2, true));
    }
}
