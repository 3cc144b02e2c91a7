//! Finds the feature that the kernel lacks for a rejected message. Its own error is only "No such file or directory".
//!
//! Invariant: a probe changes nothing, because its transaction also deletes its table.

use super::numbers as n;
use crate::addresses::family::Family;
use crate::kernel::netlink::{Attributes, Message, MissingFeature, Socket, messages};

const TABLE: &str = "trireme-probe";
const CHAIN: &str = "probe";

/// Returns whether the kernel has the expression with this name. It loads the module if necessary.
fn has_expression(socket: &Socket, family: Family, name: &str) -> bool {
    let rule = |m: &mut Message| {
        m.string(n::rule::TABLE, TABLE);
        m.string(n::rule::CHAIN, CHAIN);
        m.nested(n::rule::EXPRESSIONS, |m| {
            m.nested(n::rule::LIST_ELEMENT, |m| m.string(n::rule::EXPRESSION_NAME, name));
        });
    };
    // A known expression without its attributes is accepted, or fails with EINVAL.
    !is_unknown(socket, family, &[(n::message::NEW_CHAIN, &chain), (n::message::NEW_RULE, &rule)])
}

/// Returns the missing feature for which the kernel has rejected the message `sequence` of `batch` with `errno`.
pub(super) fn explain(socket: &Socket, batch: &Message, sequence: u32, errno: i32) -> Option<MissingFeature> {
    let (header, body) = messages(batch.as_bytes()).find(|(header, _)| header.sequence == sequence)?;
    if header.kind == n::BATCH_BEGIN {
        return (errno == libc::EOPNOTSUPP).then(|| MissingFeature::of_module("nftables", "nf_tables"));
    }
    let family =
        [Family::V4, Family::V6].into_iter().find(|family| body.first() == Some(&family.number()))?;
    let attributes = Attributes(body.get(4..)?);
    match (header.kind & 0xff, errno) {
        (n::message::NEW_TABLE, libc::EOPNOTSUPP | libc::EAFNOSUPPORT) => Some(missing_family(family)),
        (n::message::NEW_CHAIN, libc::ENOENT) => {
            let kind = text(attributes.find(n::chain::TYPE)?)?;
            let missing = match kind {
                "nat" => MissingFeature::new("NAT chains of nftables", "NFT_NAT", "nft_chain_nat"),
                _ => missing_family(family),
            };
            (!has_chain_type(socket, family, kind)).then_some(missing)
        }
        (n::message::NEW_RULE, libc::ENOENT) => {
            let expressions = attributes.nested(n::rule::EXPRESSIONS)?;
            let mut names =
                expressions.filter_map(|(_, one)| text(Attributes(one).find(n::rule::EXPRESSION_NAME)?));
            names
                .find(|name| !has_expression(socket, family, name))
                .map(|name| missing_expression(name, family))
        }
        _ => None,
    }
}

fn missing_family(family: Family) -> MissingFeature {
    let version = version(family);
    MissingFeature::new(
        &format!("nftables for IPv{version}"),
        &format!("NF_TABLES_IPV{version}"),
        "nf_tables",
    )
}

pub fn missing_expression(name: &str, family: Family) -> MissingFeature {
    let module = match name {
        "fib" | "reject" => format!("nft_{name}_ipv{}", version(family)),
        "notrack" => "nft_ct".to_owned(),
        _ => format!("nft_{name}"),
    };
    MissingFeature::of_module(&format!("the nftables expression {name}"), &module)
}

fn version(family: Family) -> u8 {
    if family == Family::V4 { 4 } else { 6 }
}

fn text(attribute: &[u8]) -> Option<&str> {
    std::str::from_utf8(attribute.strip_suffix(&[0])?).ok()
}

fn has_chain_type(socket: &Socket, family: Family, kind: &str) -> bool {
    let base_chain = |m: &mut Message| {
        chain(m);
        m.nested(n::chain::HOOK, |m| {
            m.be32(n::chain::HOOK_NUMBER, n::hook::OUTPUT);
            m.be32(n::chain::HOOK_PRIORITY, 0);
        });
        m.string(n::chain::TYPE, kind);
    };
    !is_unknown(socket, family, &[(n::message::NEW_CHAIN, &base_chain)])
}

fn chain(m: &mut Message) {
    m.string(n::chain::TABLE, TABLE);
    m.string(n::chain::NAME, CHAIN);
}

/// Type and body of a message.
type Request<'a> = (u16, &'a dyn Fn(&mut Message));

/// Returns whether the kernel rejects one of the requests for a temporary table with ENOENT.
fn is_unknown(socket: &Socket, family: Family, requests: &[Request<'_>]) -> bool {
    const REQUEST: u16 = libc::NLM_F_REQUEST as u16;
    const CREATE: u16 = REQUEST | libc::NLM_F_CREATE as u16;
    let frame = |m: &mut Message| m.raw(&[[0, 0], n::SUBSYSTEM.to_be_bytes()].concat());
    let table = |m: &mut Message| m.string(n::table::NAME, TABLE);
    let mut batch = Message::default();
    batch.push(n::BATCH_BEGIN, REQUEST, 0, frame);
    let mut push = |(kind, body): Request<'_>, flags| {
        batch.push(n::SUBSYSTEM << 8 | kind, flags, 0, |m| {
            m.raw(&[family.number(), 0, 0, 0]);
            body(m);
        });
    };
    push((n::message::NEW_TABLE, &table), CREATE);
    requests.iter().for_each(|request| push(*request, CREATE));
    push((n::message::DELETE_TABLE, &table), REQUEST | libc::NLM_F_ACK as u16);
    batch.push(n::BATCH_END, REQUEST, 0, frame);
    socket.transact(&batch).is_err_and(|error| error.errno() == Some(libc::ENOENT))
}

#[cfg(test)]
mod tests {
    use super::super::{Batch, Expression, FibSide, Hook};
    use super::*;

    #[test]
    fn expressions_have_the_modules_of_their_family() {
        for (name, family, option, module) in [
            ("masq", Family::V4, "(CONFIG_NFT_MASQ)", "nft_masq`"),
            ("notrack", Family::V4, "(CONFIG_NFT_CT)", "nft_ct`"),
            ("fib", Family::V6, "(CONFIG_NFT_FIB_IPV6)", "nft_fib_ipv6`"),
        ] {
            let text = missing_expression(name, family).to_string();
            assert!(text.contains(option) && text.contains(module), "{text}");
        }
    }

    #[tokio::test]
    async fn the_kernel_is_asked_which_feature_it_lacks() {
        let work = || async {
            let socket = Socket::open().unwrap();
            for name in
                ["payload", "meta", "ct", "lookup", "dynset", "fib", "nat", "masq", "reject", "notrack"]
            {
                assert!(has_expression(&socket, Family::V4, name), "{name}");
            }
            let write = |kind, chain| {
                let mut batch = Batch::new(Family::V4, "t");
                batch.add_table();
                batch.add_chain("c", Some(Hook { kind, number: n::hook::OUTPUT, priority: 0 }));
                batch.add_rule(chain, &Expression::is_local(FibSide::Source));
                batch
            };
            let error = |batch: Batch| batch.commit(&socket).unwrap_err().to_string();
            let mut renamed = write("filter", "c");
            renamed.replace_bytes(b"cmp\0", b"xyz\0");
            let errors = [renamed, write("xyz", "c"), write("filter", "absent")].map(error);
            assert!(errors[0].starts_with("the kernel lacks the nftables expression xyz (CONFIG_NFT_XYZ)"));
            assert!(errors[1].contains("CONFIG_NF_TABLES_IPV4"), "{errors:?}");
            assert!(errors[2].starts_with("the kernel rejected"), "{errors:?}");
        };
        crate::kernel::netns::run_in_new(work).await.unwrap();
    }
}
