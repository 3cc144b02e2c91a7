//! Repeats the request of a joining server while the leader refuses its promotion. On an overloaded machine, live members can
//! miss the leader's check of the quorum.

use std::time::Duration;

use pki::JoinError;
use tokio::time::Instant;

/// Part of the store's message. The response has no other indication of this refusal.
const LOSES_QUORUM: &str = "would lose the quorum";
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the first other result of `join`, or the refusal after the timeout.
pub(super) async fn retry<F>(mut join: impl FnMut() -> F) -> Result<(), JoinError>
where
    F: Future<Output = Result<(), JoinError>>,
{
    let mut deadline = None;
    loop {
        match join().await {
            // The time for catching up, before the first refusal, does not count.
            Err(JoinError::Refused { message, .. })
                if message.contains(LOSES_QUORUM)
                    && Instant::now() < *deadline.get_or_insert(Instant::now() + TIMEOUT) =>
            {
                tracing::warn!(reason = message, "promotion refused; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_refusal_for_the_quorum_is_repeated_for_a_limited_time() {
        let quorum = "refused: promoting the new member would lose the quorum: members {7} do not respond";
        for (message, refusals, expected) in [
            (quorum, 2, (true, 3)),
            (quorum, 100, (false, 31)),
            ("member 7 has lost its data", 2, (false, 1)),
        ] {
            let mut calls = 0;
            let join = || {
                calls += 1;
                let refusal = JoinError::Refused { status: 422, message: message.to_owned() };
                std::future::ready(if calls > refusals { Ok(()) } else { Err(refusal) })
            };
            let is_member = retry(join).await.is_ok();
            assert_eq!((is_member, calls), expected, "{message}");
        }
    }
}
