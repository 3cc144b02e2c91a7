//! The state of a local volume's move or restore, in words.

use rules::volume_transfer::{Phase, Source, Transfer};

/// Returns a phrase such as `move to n2: copying`. It contains text from nodes, which may have control characters.
pub fn describe(transfer: &Transfer) -> String {
    let (noun, participle) =
        if transfer.source == Source::Node { ("move", "moved") } else { ("restore", "restored") };
    let target = transfer.to_node.as_ref().map(|node| format!(" to {node}")).unwrap_or_default();
    match transfer.phase {
        Phase::Done => format!("{participle}{target}"),
        Phase::Failed if transfer.is_cancelled => format!("{noun}{target} cancelled"),
        Phase::Failed => format!("{noun}{target} failed: {}", transfer.message),
        _ => format!("{noun}{target}: {}", transfer.message),
    }
}
