//! Waits for work of the servers, and prints its progress.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rules::volume_usage::format_bytes;
use why::cause::printable;

use terminal::errors::{self, api_error};

/// Pause between two rounds of polls, for each volume up to [`MAX_INTERVAL`].
const INTERVAL: Duration = Duration::from_millis(200);
const MAX_INTERVAL: Duration = Duration::from_secs(3);
/// Time between two lines about the same step.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which the API may be unavailable.
const OUTAGE_LIMIT: Duration = Duration::from_secs(120);

#[derive(Debug, PartialEq)]
pub(super) enum Progress {
    /// The current step, and its bytes so far.
    Running(String, u64),
    Done(String),
    Failed(String),
}

/// Polls labelled requests until all have ended. Fails unless all have succeeded.
pub(super) async fn follow<T>(
    requests: &[(String, T)],
    poll: impl AsyncFn(&T) -> kube::Result<Progress>,
) -> Result<()> {
    let interval = MAX_INTERVAL.min(INTERVAL * requests.len() as u32);
    let followers = requests.iter().map(|(label, request)| follow_one(label, request, &poll, interval));
    let results = futures::future::join_all(followers).await;
    let failed: Vec<_> = requests
        .iter()
        .zip(results)
        .filter(|(_, is_done)| !is_done)
        .map(|((label, _), _)| label.as_str())
        .collect();
    ensure!(failed.is_empty(), "not completed: {}", failed.join(", "));
    Ok(())
}

async fn follow_one<T>(
    label: &str,
    request: &T,
    poll: &impl AsyncFn(&T) -> kube::Result<Progress>,
    interval: Duration,
) -> bool {
    let say = |text: &str| println!("{label}: {}", printable(text));
    let mut shown = (String::new(), 0, Instant::now());
    let mut answered = Instant::now();
    loop {
        match poll(request).await {
            Ok(Progress::Running(step, bytes)) => {
                answered = Instant::now();
                if step != shown.0 || (bytes != shown.1 && shown.2.elapsed() >= PROGRESS_INTERVAL) {
                    say(&if bytes == 0 { step.clone() } else { format!("{step} ({})", format_bytes(bytes)) });
                    shown = (step, bytes, answered);
                }
            }
            Ok(Progress::Done(result)) => {
                say(&result);
                return true;
            }
            Ok(Progress::Failed(reason)) => {
                say(&reason);
                return false;
            }
            Err(error) if is_temporary(&error) && answered.elapsed() < OUTAGE_LIMIT => {}
            Err(error) => {
                say(&format!(
                    "result unknown, see `trireme volume list`: {}",
                    errors::with_causes(&api_error(error))
                ));
                return false;
            }
        }
        tokio::time::sleep(interval).await;
    }
}

fn is_temporary(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code >= 500 || status.code == 429,
        kube::Error::Service(error) => !error.is::<crate::error::VolumeError>(),
        _ => true,
    }
}
