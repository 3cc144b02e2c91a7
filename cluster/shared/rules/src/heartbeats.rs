//! Format of a heartbeat stream: a node's PATCH of its Lease whose request and response both stay open.
//!
//! The agent sends [`BEAT`], and waits for one [`Answer`] before it sends the next. No answer is a promise for fencing.

/// Content type of the request and the response.
pub const MEDIA_TYPE: &str = "application/vnd.trireme.heartbeats";
pub const BEAT: &[u8] = &[1];

/// A server's answer to one heartbeat. The numbers are the resource version of the stored Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// All servers get the heartbeat, and show it to clients as a renewal of a marked Lease.
    Renewed(u64),
    /// Like `Renewed`, and the servers have set the time of the Lease back. The agent must write the status of its Node: until
    /// then, Kubernetes' node controller ignores renewals with an earlier time.
    Lowered(u64),
    /// The Lease is missing, or the heartbeat was not passed on. The agent must repeat it as a patch.
    Refused,
}

impl Answer {
    pub fn to_bytes(self) -> [u8; 9] {
        let (kind, version) = match self {
            Answer::Refused => (0, 0),
            Answer::Renewed(version) => (2, version),
            Answer::Lowered(version) => (3, version),
        };
        let mut bytes = [kind; 9];
        bytes[1..].copy_from_slice(&u64::to_be_bytes(version));
        bytes
    }

    /// An unknown kind of answer counts as a refusal.
    pub fn from_bytes(bytes: [u8; 9]) -> Answer {
        let [kind, version @ ..] = bytes;
        match kind {
            2 => Answer::Renewed(u64::from_be_bytes(version)),
            3 => Answer::Lowered(u64::from_be_bytes(version)),
            _ => Answer::Refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_keep_their_bytes() {
        for (answer, bytes) in [
            (Answer::Refused, [0; 9]),
            (Answer::Lowered(7), [3, 0, 0, 0, 0, 0, 0, 0, 7]),
            (Answer::Renewed(258), [2, 0, 0, 0, 0, 0, 0, 1, 2]),
        ] {
            assert_eq!((answer.to_bytes(), Answer::from_bytes(bytes)), (bytes, answer));
        }
        assert_eq!(Answer::from_bytes([9; 9]), Answer::Refused);
    }
}
