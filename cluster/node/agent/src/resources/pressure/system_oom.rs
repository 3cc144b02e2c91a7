//! Finds the processes that the kernel has killed because the whole machine was out of memory.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;

/// Size of the kernel's largest record. Each read returns one record.
const RECORD_BYTES: usize = 8192;
/// Further records wait for the next check.
const RECORDS_PER_CHECK: usize = 4096;

/// The kernel's log, from the time at which it was opened.
pub struct KernelLog(File);

impl KernelLog {
    pub fn open() -> io::Result<KernelLog> {
        let mut file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg")?;
        file.seek(SeekFrom::End(0))?;
        Ok(KernelLog(file))
    }

    /// Returns the messages of the `SystemOOM` events since the last call.
    pub fn oom_messages(&mut self) -> Vec<String> {
        let mut record = [0; RECORD_BYTES];
        let mut messages = Vec::new();
        for _ in 0..RECORDS_PER_CHECK {
            match self.0.read(&mut record) {
                // Unread records were overwritten.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                Ok(0) | Err(_) => break,
                Ok(length) => messages.extend(oom_message(&String::from_utf8_lossy(&record[..length]))),
            }
        }
        messages
    }
}

fn oom_message(record: &str) -> Option<String> {
    let (scope, victim) = record.split_once(';')?.1.strip_prefix("oom-kill:")?.split_once(",task_memcg=")?;
    let (name, rest) = victim.split_once(",task=")?.1.rsplit_once(",pid=")?;
    let pid = rest.split_once(',')?.0;
    scope
        .ends_with(",global_oom")
        .then(|| format!("System OOM encountered, victim process: {name}, pid: {pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_for_the_limit_of_a_cgroup_are_not_reported() {
        let of = |scope: &str| {
            oom_message(&format!("6,1,2,-;oom-kill:cpuset=/,{scope},task_memcg=/a,task=dd,pid=7,uid=0\n"))
        };
        assert_eq!(of("global_oom").unwrap(), "System OOM encountered, victim process: dd, pid: 7");
        assert_eq!(of("oom_memcg=/a"), None);
    }
}
