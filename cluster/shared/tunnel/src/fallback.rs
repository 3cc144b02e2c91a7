//! The choice between two routes.

use std::pin::pin;
use std::time::Duration;

/// Returns the first success of two attempts, or both errors. The second begins when the first has failed, or after `head_start`.
pub async fn with_fallback<T, E, F>(
    first: impl Future<Output = Result<T, E>>,
    head_start: Duration,
    second: impl Future<Output = Result<T, F>>,
) -> Result<T, (E, F)> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let failure = match tokio::time::timeout(head_start, &mut first).await {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            outcome = &mut first => outcome,
            outcome = &mut second => return match outcome {
                Ok(connected) => Ok(connected),
                Err(other) => first.await.map_err(|error| (error, other)),
            },
        },
    };
    match failure {
        Ok(connected) => Ok(connected),
        Err(error) => second.await.map_err(|other| (error, other)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_second_route_is_used_when_the_first_fails_or_hangs() {
        let attempt = |(seconds, outcome): (u64, Result<char, char>)| async move {
            sleep(Duration::from_secs(seconds)).await;
            outcome
        };
        for (first, second, expected, seconds) in [
            ((1, Ok('a')), (0, Ok('b')), Ok('a'), 1),
            ((0, Err('a')), (1, Ok('b')), Ok('b'), 1),
            ((9, Ok('a')), (1, Ok('b')), Ok('b'), 3),
            ((9, Ok('a')), (1, Err('b')), Ok('a'), 9),
            ((3, Err('a')), (5, Ok('b')), Ok('b'), 7),
            ((9, Err('a')), (1, Err('b')), Err(('a', 'b')), 9),
        ] {
            let began = Instant::now();
            let outcome = with_fallback(attempt(first), Duration::from_secs(2), attempt(second)).await;
            assert_eq!((outcome, began.elapsed().as_secs()), (expected, seconds), "{first:?} {second:?}");
        }
    }
}
