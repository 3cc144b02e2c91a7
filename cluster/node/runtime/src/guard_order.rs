//! Instructions for the guard of a fenced pod, and their format on the wire.

use fencing::Fence;
use serde::{Deserialize, Serialize};

/// The instructions of a guard. The default lets the pod run without a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardOrder {
    /// Its deadline is a time of [`base::clock::raw_time`].
    #[serde(with = "on_both_clocks")]
    pub fence: Fence,
    /// The agent takes care of the pod's graceful termination, so the guard only kills.
    pub is_stopping: bool,
}

/// Sends the deadline of a fence on the boot clock, too. Guards and agents of release 0.4 have only that clock.
pub(crate) mod on_both_clocks {
    use std::time::Duration;

    use base::clock::Reading;
    use fencing::{Deadline, Fence};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct SentFence {
        #[serde(flatten)]
        on_boot_clock: Fence,
        raw_deadline: Option<Deadline>,
    }

    pub fn serialize<S: Serializer>(fence: &Fence, serializer: S) -> Result<S::Ok, S::Error> {
        to_sent(fence, Reading::now()).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Fence, D::Error> {
        SentFence::deserialize(deserializer).map(|sent| from_sent(sent, Reading::now()))
    }

    fn to_sent(fence: &Fence, now: Reading) -> SentFence {
        let deadline = convert(fence.deadline, |at| now.to_boot(at));
        SentFence { on_boot_clock: Fence { deadline, ..fence.clone() }, raw_deadline: fence.deadline }
    }

    fn from_sent(sent: SentFence, now: Reading) -> Fence {
        let converted = convert(sent.on_boot_clock.deadline, |at| now.to_raw(at));
        Fence { deadline: sent.raw_deadline.or(converted), ..sent.on_boot_clock }
    }

    fn convert(deadline: Option<Deadline>, time: impl Fn(Duration) -> Duration) -> Option<Deadline> {
        deadline
            .map(|Deadline { stop_at, kill_at }| Deadline { stop_at: time(stop_at), kill_at: time(kill_at) })
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        fn fence(stop_s: u64) -> Fence {
            let [stop_at, kill_at] = [stop_s, stop_s + 31].map(Duration::from_secs);
            Fence { deadline: Some(Deadline { stop_at, kill_at }), is_held: true, ..Fence::default() }
        }

        fn reading(boot_s: u64, raw_s: u64) -> Reading {
            Reading { boot: Duration::from_secs(boot_s), raw: Duration::from_secs(raw_s) }
        }

        #[test]
        fn each_release_reads_the_deadline_on_its_own_clock() {
            let sent = serde_json::to_string(&to_sent(&fence(1335), reading(1000, 1030))).unwrap();
            let receive = |text: &str| from_sent(serde_json::from_str(text).unwrap(), reading(1100, 1140));
            assert_eq!(receive(&sent), fence(1335), "slewing after the dispatch moves no deadline");
            assert_eq!(serde_json::from_str::<Fence>(&sent).unwrap(), fence(1305), "as release 0.4 reads it");
            assert_eq!(
                receive(&serde_json::to_string(&fence(1305)).unwrap()),
                fence(1345),
                "from release 0.4"
            );
            assert_eq!(receive(&serde_json::to_string(&Fence::default()).unwrap()), Fence::default());
        }
    }
}
