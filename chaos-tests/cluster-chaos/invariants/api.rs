//! No acknowledged write is lost, and writes go on while a quorum of servers is healthy.

use faults::fault::Condition::Restored;
use faults::monitor::calls;

use super::History;
use crate::bounds::RECOVERY;
use crate::times::Times;

/// Seconds for which the fault of one server may stop a client's writes: it may try that server twice, for 3 s each.
const GAP_MAX: f64 = 10.0;

pub fn lost_writes(history: &History<'_>) -> Vec<(f64, String)> {
    let restored = history.bounds.anywhere(&[Restored]).longer(RECOVERY);
    let lost = history.writes.lost.iter().filter(|lost| !restored.contains(lost.at));
    lost.map(|lost| (lost.at, lost.text.clone())).collect()
}

pub fn gaps(history: &History<'_>) -> Vec<(f64, String)> {
    let available = !history.bounds.no_quorum();
    let gaps = calls::gaps(&history.writes.calls).into_iter();
    let too_long =
        gaps.filter(|gap| (Times::between(gap.from, gap.to) & available.clone()).longest() > GAP_MAX);
    too_long
        .map(|gap| {
            (
                gap.from,
                format!(
                    "no write was acknowledged for {:.1} s, although a quorum was healthy",
                    gap.seconds()
                ),
            )
        })
        .collect()
}
