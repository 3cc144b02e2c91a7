//! Record of the last acknowledged heartbeat, and of the time up to which isolation of the node is ruled out. Kept on
//! disk for the next process.
//!
//! The file has both times by the wall clock, one per line. The third line has the ID of the boot, and both times by its
//! monotonic clock in milliseconds: the wall clock may be set while no agent runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::atomic_file::{self, Durability, FileMode};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::sabotage::{self, Sabotage};

const FILE: &str = "last-contact";
/// Longest delay of the file behind the state in memory.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which an unchanged state is checked for changes.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// The machine's current boot, and its monotonic clock at one moment.
pub struct Boot {
    /// Empty if it is unknown.
    pub id: String,
    pub uptime: Duration,
}

impl Boot {
    pub fn current() -> Boot {
        let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let uptime =
            rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).try_into().unwrap_or_default();
        Boot { id: id.trim().to_owned(), uptime }
    }

    /// Returns the ages of the times in the third line of the file; `None` if it is of another boot.
    fn ages(&self, line: &str) -> Option<Vec<Duration>> {
        let times = line.strip_prefix(&self.id).filter(|_| !self.id.is_empty())?.split_whitespace();
        let age = |at_ms: i64| {
            Duration::from_millis(
                (self.uptime.as_millis() as u64).saturating_add_signed(at_ms.saturating_neg()),
            )
        };
        times.map(|at_ms| at_ms.parse().ok().map(age)).collect()
    }
}

/// Contact record of one node.
pub struct ContactRecord {
    started: Instant,
    /// The boot at that time.
    boot: Boot,
    /// Ages of both times at process start, as the previous process recorded them.
    contact_before: Duration,
    ruled_out_before: Duration,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Default)]
struct State {
    /// Send time of the last acknowledged heartbeat.
    contact: Option<Instant>,
    /// Time up to which missing contact does not mean isolation.
    ruled_out: Option<Instant>,
}

impl ContactRecord {
    /// Continues the previous process's record in `data_dir`.
    pub fn open(data_dir: &Path) -> ContactRecord {
        ContactRecord::resume(
            &std::fs::read_to_string(data_dir.join(FILE)).unwrap_or_default(),
            Boot::current(),
        )
    }

    /// Continues the record that the previous process has saved as `text`.
    pub fn resume(text: &str, boot: Boot) -> ContactRecord {
        let text = if sabotage::is(Sabotage::RecordNotResumed) { "" } else { text };
        let now = Timestamp::now();
        let by_wall_clock = text.lines().map_while(|line| {
            let age = now.duration_since(line.trim().parse::<Timestamp>().ok()?);
            Some(Duration::try_from(age).unwrap_or_default())
        });
        let by_boot = text.lines().nth(2).and_then(|line| boot.ages(line));
        let by_boot = by_boot.filter(|_| !sabotage::is(Sabotage::RecordByWallClock));
        let mut ages = by_boot.unwrap_or_else(|| by_wall_clock.collect()).into_iter();
        let contact_before = ages.next().unwrap_or_default();
        let ruled_out_before = ages.next().unwrap_or(contact_before);
        ContactRecord {
            started: Instant::now(),
            boot,
            contact_before,
            ruled_out_before,
            state: Mutex::default(),
        }
    }

    /// Records that an API server acknowledged the heartbeat sent at `sent`.
    pub fn acknowledged(&self, sent: Instant) {
        let mut state = self.state.lock();
        state.contact = Some(sent);
        state.ruled_out = state.ruled_out.max(Some(sent));
    }

    /// Records that missing contact up to `at` does not mean isolation.
    pub fn rule_out_isolation(&self, at: Instant) {
        let mut state = self.state.lock();
        state.ruled_out = state.ruled_out.max(Some(at));
    }

    /// Keeps the file in `data_dir` up to date, on a thread that may wait for the disk. Never returns.
    pub async fn keep_on_disk(self: Arc<Self>, data_dir: PathBuf) {
        let save = |text: String| {
            let path = data_dir.join(FILE);
            async move {
                let file = path.clone();
                let write =
                    move || atomic_file::write(&file, text, FileMode::Ordinary, Durability::BestEffort);
                // On a full disk the previous record remains.
                if let Err(error) = crate::blocking::run(write).await {
                    tracing::warn!(path = %path.display(), %error, "contact record not written");
                }
            }
        };
        self.keep(save).await;
    }

    /// Calls `save` with the text for the next process when the record has changed. Never returns.
    pub async fn keep<F: Future<Output = ()>>(self: Arc<Self>, save: impl Fn(String) -> F) {
        let mut written = None;
        loop {
            let ruled_out = self.state.lock().ruled_out;
            if std::mem::replace(&mut written, ruled_out) == ruled_out {
                tokio::time::sleep(CHANGE_INTERVAL).await;
                continue;
            }
            save(self.text()).await;
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    fn text(&self) -> String {
        let state = *self.state.lock();
        let ages =
            [self.age(state.contact, self.contact_before), self.age(state.ruled_out, self.ruled_out_before)];
        let [contact, ruled_out] = ages.map(|age| {
            let age = SignedDuration::try_from(age).unwrap_or_default();
            Timestamp::now().checked_sub(age).unwrap_or(Timestamp::UNIX_EPOCH)
        });
        let uptime = self.boot.uptime + self.started.elapsed();
        let [contact_ms, ruled_out_ms] = ages.map(|age| uptime.as_millis() as i64 - age.as_millis() as i64);
        format!("{contact}\n{ruled_out}\n{} {contact_ms} {ruled_out_ms}\n", self.boot.id)
    }

    /// Age of a time recorded by this process (`last`) or else by the previous one (`before`).
    fn age(&self, last: Option<Instant>, before: Duration) -> Duration {
        last.map_or_else(|| self.started.elapsed() + before, |last| last.elapsed())
    }

    /// Age of the last acknowledged heartbeat; if there never was one, of the process.
    pub fn silence(&self) -> Duration {
        self.age(self.state.lock().contact, self.contact_before)
    }

    /// Send time of the last heartbeat that was acknowledged to this process.
    pub fn last(&self) -> Option<Instant> {
        self.state.lock().contact
    }

    /// Start of the time without contact that only isolation can explain.
    pub fn possibly_isolated_since(&self) -> Instant {
        let age = self.age(self.state.lock().ruled_out, self.ruled_out_before);
        Instant::now().checked_sub(age).unwrap_or(self.started)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silence_continues_across_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let record = ContactRecord::open(dir.path());
        tokio::time::advance(Duration::from_secs(7)).await;
        assert_eq!(record.silence().as_secs(), 7);
        record.acknowledged(Instant::now());
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(record.silence().as_secs(), 3);
        let hour_ago = Timestamp::now() - jiff::SignedDuration::from_hours(1);
        std::fs::write(dir.path().join(FILE), hour_ago.to_string()).unwrap();
        let next = ContactRecord::open(dir.path());
        assert_eq!((next.silence().as_secs() / 60, next.last()), (60, None));
        std::fs::write(dir.path().join(FILE), "nonsense").unwrap();
        assert_eq!(ContactRecord::open(dir.path()).silence().as_secs(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_wall_clock_counts_only_after_a_reboot() {
        let boot = |id: &str, uptime_s| Boot { id: id.to_owned(), uptime: Duration::from_secs(uptime_s) };
        let record = ContactRecord::resume("", boot("first", 100));
        record.acknowledged(Instant::now());
        let text = record.text();
        // The clock was set back by a day after the write.
        let tomorrow = Timestamp::now() + SignedDuration::from_hours(24);
        let text = format!("{tomorrow}\n{tomorrow}\n{}\n", text.lines().nth(2).unwrap());
        let silence = |id| ContactRecord::resume(&text, boot(id, 160)).silence().as_secs();
        assert_eq!([silence("first"), silence("second"), silence("")], [60, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn isolation_is_not_ruled_out_by_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let ago = |seconds| Timestamp::now() - SignedDuration::from_secs(seconds);
        let left = |text: String| {
            std::fs::write(dir.path().join(FILE), text).unwrap();
            let record = ContactRecord::open(dir.path());
            (record.silence().as_secs(), record.possibly_isolated_since().elapsed().as_secs())
        };
        assert_eq!(left(format!("{}\n{}\n", ago(600), ago(30))), (600, 30), "an outage until 30 s ago");
        assert_eq!(left(format!("{}\n", ago(40))), (40, 40));
        let record = ContactRecord::open(dir.path());
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(record.possibly_isolated_since().elapsed().as_secs(), 45);
        record.rule_out_isolation(Instant::now());
        assert_eq!(
            (record.silence().as_secs(), record.possibly_isolated_since().elapsed().as_secs()),
            (45, 0)
        );
    }
}
