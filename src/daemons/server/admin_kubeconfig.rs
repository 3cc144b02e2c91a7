//! `DATA_DIR/admin.kubeconfig`: the administrator's kubeconfig, renewed before it expires.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use pki::{self, Pki};
use tokio_util::sync::CancellationToken;

use host::data_dir::KUBECONFIG_FILE;

/// Maximum time between checks, so that a change of the system clock is noticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(86_400);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Writes the file at once. The returned task renews it when the CA changes or a third of its certificate's lifetime has
/// passed.
pub(super) fn keep(
    path: PathBuf,
    url: String,
    pki: Pki,
    stop: CancellationToken,
) -> impl Future<Output = ()> {
    let mut changes = pki.changes();
    let write = move || {
        refresh(&path, &url, &pki).unwrap_or_else(|error| {
            tracing::warn!("writing the administrator's kubeconfig failed: {error:#}");
            RETRY_INTERVAL
        })
    };
    let mut clock_steps = agent::ClockSteps::from_now();
    let mut wait = write();
    async move {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(wait.min(CHECK_INTERVAL)) => {}
                () = clock_steps.wait() => {}
                Ok(()) = changes.changed() => {}
            }
            wait = write();
        }
    }
}

/// Updates the file if necessary. Returns the time until the next renewal.
fn refresh(path: &Path, url: &str, pki: &Pki) -> Result<Duration> {
    let now = SystemTime::now();
    let current = std::fs::read_to_string(path).ok();
    if let Some(time) = current.and_then(|text| time_to_renewal(&text, url, &pki.server_trust_pem(), now)) {
        return Ok(time);
    }
    let text = pki.admin_kubeconfig(url)?;
    host::private_files::write(path, text.as_bytes())?;
    tracing::info!(path = %path.display(), "administrator's kubeconfig written");
    time_to_renewal(&text, url, &pki.server_trust_pem(), now).context("the new certificate is not valid")
}

/// Returns the time until the certificate has to be renewed; `None` if the file must be written now.
fn time_to_renewal(text: &str, url: &str, ca_pem: &str, now: SystemTime) -> Option<Duration> {
    let current = pki::Access::parse(Path::new(KUBECONFIG_FILE), text).ok()?;
    // The CA that signs comes first in the bundle, so any CA change changes the bundle.
    if current.server != url || current.ca_pem.as_deref() != Some(ca_pem) {
        return None;
    }
    let certificate = pki::describe("administrator", &current.client?.0).ok()?;
    let [begin, end] = [certificate.not_before, certificate.not_after].map(SystemTime::from);
    let age = now.duration_since(begin).ok()?;
    (end.duration_since(begin).ok()? / 3).checked_sub(age).filter(|left| !left.is_zero())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const URL: &str = "https://10.0.0.1:6443";

    #[test]
    fn the_file_is_private_and_written_only_if_necessary() {
        let dir = tempfile::tempdir().unwrap();
        let [pki, other] = ["pki", "other"].map(|name| Pki::create(&dir.path().join(name)).unwrap());
        let path = dir.path().join("admin.kubeconfig");
        let read = || std::fs::read_to_string(&path).unwrap();
        refresh(&path, URL, &pki).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let first = read();
        assert!(first.contains(URL));
        refresh(&path, URL, &pki).unwrap();
        assert_eq!(read(), first, "a valid one stays");
        refresh(&path, "https://10.0.0.2:6443", &pki).unwrap();
        let moved = read();
        assert!(moved.contains("10.0.0.2"));
        refresh(&path, "https://10.0.0.2:6443", &other).unwrap();
        assert_ne!(read(), moved, "another CA");
        std::fs::write(&path, "damaged").unwrap();
        refresh(&path, URL, &pki).unwrap();
        assert!(read().contains(URL));
    }

    /// The server reports that it is ready without waiting for the task.
    #[test]
    fn the_file_exists_before_the_task_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(KUBECONFIG_FILE);
        let pki = Pki::create(&dir.path().join("pki")).unwrap();
        let _task = keep(path.clone(), URL.to_owned(), pki, CancellationToken::new());
        assert!(path.exists());
    }

    #[test]
    fn a_certificate_is_renewed_after_a_third_of_its_lifetime() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::create(dir.path()).unwrap();
        let text = pki.admin_kubeconfig(URL).unwrap();
        let ca = pki.ca_pem();
        let day = Duration::from_secs(86_400);
        for (days, expected) in [(0, true), (121, true), (122, false), (400, false)] {
            let left = time_to_renewal(&text, URL, &ca, SystemTime::now() + day * days);
            assert_eq!(left.is_some(), expected, "after {days} days: {left:?}");
        }
        assert_eq!(time_to_renewal(&text, URL, &ca, SystemTime::now() - day), None, "the clock was set back");
    }
}
