//! A sample of a daemon's live heap, with the call stack that has allocated each block. The soak test reads it to find leaks.
//!
//! With the environment variable [`VARIABLE`], the process keeps the sample in the memfd `heap-profile`. That file is an array
//! of records of [`WORDS`] native words: the bytes for which a block stands, and its return addresses. Unused words are 0.
//!
//! The address and size of a block decide whether it is in the sample, so freeing any other block needs no lookup.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{MemfdFlags, memfd_create};

const VARIABLE: &str = "TRIREME_HEAP_PROFILE";
/// The sample has one block for this many bytes on average, and all larger blocks.
const INTERVAL: usize = 32 << 10;
const WORDS: usize = 32;

/// The ID of the process if it is profiled, or 0. A forked child has another ID, and must not change the file.
static PROCESS: AtomicU32 = AtomicU32::new(0);
static PROFILE: Mutex<Option<Profile>> = Mutex::new(None);

thread_local! {
    /// The profile's own blocks are not sampled.
    static IS_RECORDING: Cell<bool> = const { Cell::new(false) };
}

struct Profile {
    file: File,
    /// Positions of the records by the addresses of their blocks.
    used: BTreeMap<usize, usize>,
    free: Vec<usize>,
}

/// Starts the profile if the environment asks for it.
pub fn start() -> io::Result<()> {
    if std::env::var_os(VARIABLE).is_some() {
        let file = memfd_create("heap-profile", MemfdFlags::CLOEXEC)?.into();
        *PROFILE.lock().expect("no panic") = Some(Profile { file, used: BTreeMap::new(), free: Vec::new() });
        PROCESS.store(std::process::id(), Ordering::Relaxed);
    }
    Ok(())
}

#[inline]
pub fn note_allocated(block: *mut u8, size: usize) -> *mut u8 {
    if is_sampled(block, size) {
        update(block.addr(), Some(size.max(INTERVAL)));
    }
    block
}

/// Must be called before another thread can get the block.
#[inline]
pub fn note_freed(block: *mut u8, size: usize) {
    if is_sampled(block, size) {
        update(block.addr(), None);
    }
}

#[inline]
fn is_sampled(block: *mut u8, size: usize) -> bool {
    // Fibonacci hashing spreads the regular addresses of blocks evenly.
    let hash = || (block.addr() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INTERVAL.ilog2());
    PROCESS.load(Ordering::Relaxed) != 0 && hash() < size as u64
}

/// Writes the record of a block that stands for `bytes`, or clears it.
#[cold]
#[inline(never)]
fn update(address: usize, bytes: Option<usize>) {
    if std::process::id() != PROCESS.load(Ordering::Relaxed) || IS_RECORDING.replace(true) {
        return;
    }
    let mut record = [0; WORDS];
    if let Some(bytes) = bytes {
        record[0] = bytes;
        // SAFETY: the record has room for that many addresses.
        unsafe { libc::backtrace(record[1..].as_mut_ptr().cast(), WORDS as libc::c_int - 1) };
    }
    if let Some(Profile { file, used, free }) = &mut *PROFILE.lock().expect("no panic") {
        let next = used.len();
        let position = match bytes {
            Some(_) => Some(*used.entry(address).or_insert_with(|| free.pop().unwrap_or(next))),
            None => used.remove(&address).inspect(|position| free.push(*position)),
        };
        if let Some(position) = position {
            let offset = (position * size_of_val(&record)) as u64;
            file.write_all_at(record.map(usize::to_ne_bytes).as_flattened(), offset)
                .expect("memory for the profile");
        }
    }
    IS_RECORDING.set(false);
}
