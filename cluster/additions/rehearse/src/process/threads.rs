//! The state of this process's threads.

/// Returns whether another thread runs, waits for a CPU, or waits for the disk. Unlike a pause, this holds on a machine of any speed.
pub fn are_others_busy() -> bool {
    let this = rustix::thread::gettid().as_raw_nonzero().to_string();
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    threads.filter(|thread| thread.file_name() != *this).any(|thread| {
        // The thread may have ended. Its state follows its name, which is in parentheses.
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'D']))
    })
}
