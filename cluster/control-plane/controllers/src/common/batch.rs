//! Groups of API requests that run concurrently.

/// Creates `number` objects in batches of doubling size, and stops after a batch with a failure: if a quota
/// refuses the first object, it would refuse the others, too. Returns the first error.
pub(crate) async fn slow_start_batch<F>(number: usize, create: impl Fn(usize) -> F) -> Result<(), kube::Error>
where
    F: Future<Output = Result<(), kube::Error>>,
{
    let mut done = 0;
    let mut batch = 1;
    while done < number {
        let end = number.min(done + batch);
        wait_for_all((done..end).map(&create)).await?;
        (done, batch) = (end, batch * 2);
    }
    Ok(())
}

/// Waits for all requests, so that the caches receive each success, and returns the first error.
pub(crate) async fn wait_for_all<F>(requests: impl IntoIterator<Item = F>) -> Result<(), kube::Error>
where
    F: Future<Output = Result<(), kube::Error>>,
{
    futures::future::join_all(requests).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn creations_start_slowly_and_end_with_the_first_failing_batch() {
        for (number, failing, expected) in [(0, 9, 0), (5, 9, 5), (500, 0, 1), (500, 2, 3), (500, 4, 7)] {
            let tried = Mutex::new(0);
            let result = slow_start_batch(number, |index| {
                *tried.lock() += 1;
                let refused = kube::Error::Api(Box::default());
                std::future::ready(if index == failing { Err(refused) } else { Ok(()) })
            });
            assert_eq!(result.await.is_err(), failing < number, "{number} {failing}");
            assert_eq!(*tried.lock(), expected, "{number} {failing}");
        }
    }
}
