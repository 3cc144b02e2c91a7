//! The memory allocator: mimalloc, behind a cache of each thread's freed small blocks.
//!
//! A request allocates and frees thousands of small blocks. mimalloc reuses a freed block only after all others of its page,
//! when it has left the processor's cache. This cache returns the most recently freed block first.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_void;
use std::ptr::{self, null_mut};
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;

use super::heap_profile::{note_allocated, note_freed};

/// Alignment of cached blocks, and the step between their sizes up to [`MAX_SMALL_SIZE`].
const STEP: usize = 16;
const MAX_SMALL_SIZE: usize = 1 << 10;
const SMALL_CLASSES: usize = MAX_SMALL_SIZE / STEP;
/// Size of the largest cached blocks. The futures and buffers of a request are below it.
const MAX_SIZE: usize = 8 << 10;
/// Number of sizes. Above the small ones, they are those of mimalloc: four for each power of two.
const CLASSES: usize = SMALL_CLASSES + 4 * (MAX_SIZE / MAX_SMALL_SIZE).ilog2() as usize;
/// Maximum number of cached blocks of one size.
const MAX_BLOCKS: u16 = 256;
/// Maximum bytes of the cached blocks of one size: about 2 MB for each thread.
const MAX_BYTES: usize = 32 << 10;
/// Shortest time between two calls of [`release_unused`] on a thread that have an effect.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// Threads for blocking tasks return their memory only when they end. They take tasks in turn, so with Tokio's default of 10 s,
/// one task a second would keep ten of them alive.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(500);

pub struct Allocator;

// These align blocks of at least `STEP` bytes to `STEP`. The functions with an alignment, which `MiMalloc` calls, add it to
// most sizes, and so take the next larger size of blocks.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut c_void;
    safe fn mi_zalloc(size: usize) -> *mut c_void;
    fn mi_realloc(block: *mut c_void, size: usize) -> *mut c_void;
    safe fn mi_collect(force: bool);
}

/// Linked lists of free blocks by size. The first bytes of a block point to the next one.
struct FreeLists {
    heads: [Cell<*mut u8>; CLASSES],
    lengths: [Cell<u16>; CLASSES],
}

thread_local! {
    static FREE: FreeLists = const {
        FreeLists { heads: [const { Cell::new(null_mut()) }; CLASSES], lengths: [const { Cell::new(0) }; CLASSES] }
    };
    static LAST_RELEASE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Empties the cache of this thread, and returns its free pages to the kernel. For threads that are about to sleep: mimalloc
/// does that only after thousands of allocations, so an idle server would keep the memory of its last burst of requests.
/// That is several MB for each thread that has served requests.
pub fn release_unused() {
    let now = Instant::now();
    if LAST_RELEASE.get().is_none_or(|last| now - last >= RELEASE_INTERVAL) {
        LAST_RELEASE.set(Some(now));
        FREE.with(FreeLists::clear);
        mi_collect(false);
    }
}

/// Returns a builder of runtimes whose threads return their unused memory.
pub fn runtime_builder() -> tokio::runtime::Builder {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.on_thread_park(release_unused).thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE).enable_all();
    builder
}

impl FreeLists {
    #[inline]
    fn pop(&self, class: usize) -> Option<*mut u8> {
        let block = Some(self.heads[class].get()).filter(|block| !block.is_null())?;
        // SAFETY: `push` has written the pointer, and the list owns the block.
        self.heads[class].set(unsafe { block.cast::<*mut u8>().read() });
        self.lengths[class].update(|length| length - 1);
        Some(block)
    }

    /// Returns false if the list is full.
    ///
    /// # Safety
    /// The block has the layout of `class`, and is no longer used.
    #[inline]
    unsafe fn push(&self, class: usize, block: *mut u8) -> bool {
        let length = self.lengths[class].get();
        let has_room = length < MAX_BLOCKS && usize::from(length) * layout_of(class).size() < MAX_BYTES;
        if has_room {
            // SAFETY: each class has the size and alignment for a pointer.
            unsafe { block.cast::<*mut u8>().write(self.heads[class].replace(block)) };
            self.lengths[class].update(|length| length + 1);
        }
        has_room
    }

    fn clear(&self) {
        for class in 0..CLASSES {
            while let Some(block) = self.pop(class) {
                // SAFETY: mimalloc has allocated all blocks of the class with this layout.
                unsafe { MiMalloc.dealloc(block, layout_of(class)) };
            }
        }
    }
}

impl Drop for FreeLists {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Returns `None` for blocks that are not cached.
#[inline]
fn class_of(layout: Layout) -> Option<usize> {
    let last_byte = layout.size().wrapping_sub(1);
    match last_byte {
        _ if layout.align() > STEP => None,
        ..MAX_SMALL_SIZE => Some(last_byte / STEP),
        MAX_SMALL_SIZE..MAX_SIZE => {
            let doublings = (last_byte / MAX_SMALL_SIZE).ilog2() as usize;
            let quarters = (last_byte >> doublings) / (MAX_SMALL_SIZE / 4) - 4;
            Some(SMALL_CLASSES + 4 * doublings + quarters)
        }
        _ => None,
    }
}

#[inline]
fn layout_of(class: usize) -> Layout {
    let size = match class.checked_sub(SMALL_CLASSES) {
        None => (class + 1) * STEP,
        Some(large) => ((5 + large % 4) * (MAX_SMALL_SIZE / 4)) << (large / 4),
    };
    // SAFETY: `STEP` is a power of two, and the size is small.
    unsafe { Layout::from_size_align_unchecked(size, STEP) }
}

// SAFETY: all blocks come from mimalloc, those of a class always with its layout, and a block is in at most one list. While a
// thread ends, `try_with` fails and mimalloc is used directly.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() > STEP {
            // SAFETY: the size is not zero.
            return note_allocated(unsafe { MiMalloc.alloc(layout) }, layout.size());
        }
        let class = class_of(layout);
        let cached = class.and_then(|class| FREE.try_with(|free| free.pop(class)).ok()?);
        let block = cached.unwrap_or_else(|| mi_malloc(class.map_or(layout, layout_of).size()).cast());
        note_allocated(block, layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.align() > STEP {
            // SAFETY: the size is not zero.
            return note_allocated(unsafe { MiMalloc.alloc_zeroed(layout) }, layout.size());
        }
        note_allocated(mi_zalloc(class_of(layout).map_or(layout, layout_of).size()).cast(), layout.size())
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        note_freed(block, layout.size());
        let class = class_of(layout);
        // SAFETY: the caller gives up a block that was allocated for this layout.
        unsafe {
            if !class.is_some_and(|class| FREE.try_with(|free| free.push(class, block)) == Ok(true)) {
                MiMalloc.dealloc(block, class.map_or(layout, layout_of));
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller passes a valid size, and a block that was allocated for `layout`.
        unsafe {
            let resized = Layout::from_size_align_unchecked(size, layout.align());
            let class = class_of(layout);
            if class != class_of(resized) {
                let moved = self.alloc(resized);
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                return moved;
            }
            note_freed(block, layout.size());
            let resized = match class {
                Some(_) => block,
                None if layout.align() > STEP => MiMalloc.realloc(block, layout, size),
                None => mi_realloc(block.cast(), size).cast(),
            };
            note_allocated(resized, size)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_freed_block_of_a_size_is_reused_first() {
        let [first, second] = [100, 112].map(Vec::<u8>::with_capacity);
        let addresses = [second.as_ptr(), first.as_ptr()];
        drop((first, second));
        let reused = [97, 100].map(Vec::<u8>::with_capacity);
        assert_eq!(reused.each_ref().map(Vec::as_ptr), addresses);
    }

    #[test]
    fn each_size_has_the_smallest_class_that_fits() {
        for size in 1..=MAX_SIZE + 1 {
            let expected = (0..CLASSES).find(|class| layout_of(*class).size() >= size);
            assert_eq!(class_of(Layout::from_size_align(size, 1).unwrap()), expected, "{size}");
        }
    }

    #[test]
    fn an_idle_thread_empties_its_cache_once_in_an_interval() {
        let cached_after_release = || {
            drop(std::hint::black_box(Vec::<u8>::with_capacity(STEP)));
            release_unused();
            FREE.with(|free| free.lengths[0].get())
        };
        assert_eq!(cached_after_release(), 0);
        // Independent of the time that this test takes.
        LAST_RELEASE.set(Some(Instant::now() + Duration::from_hours(1)));
        assert_eq!(cached_after_release(), 1);
        LAST_RELEASE.set(Instant::now().checked_sub(RELEASE_INTERVAL));
        assert_eq!(cached_after_release(), 0);
    }

    #[test]
    fn blocks_are_aligned_without_extra_space() {
        unsafe extern "C" {
            safe fn mi_good_size(size: usize) -> usize;
            fn mi_usable_size(block: *const c_void) -> usize;
        }
        for size in (STEP..=MAX_SIZE + STEP).step_by(STEP) {
            // More than the cache and one page of mimalloc have.
            let blocks: Vec<Vec<u128>> = (0..2000).map(|_| Vec::with_capacity(size / STEP)).collect();
            for block in blocks.iter().map(Vec::as_ptr) {
                assert!(block.addr().is_multiple_of(STEP), "{size}");
                // SAFETY: mimalloc has allocated the block.
                assert_eq!(unsafe { mi_usable_size(block.cast()) }, mi_good_size(size), "{size}");
            }
        }
    }

    #[test]
    fn blocks_keep_their_content_and_alignment_across_sizes_and_threads() {
        let sizes = [1, 16, 17, 1024, 1025, 1280, 1281, MAX_SIZE, MAX_SIZE + 1, 70_000];
        for (align, old, new) in [1, 16, 64]
            .into_iter()
            .flat_map(|a| sizes.into_iter().flat_map(move |o| sizes.map(|n| (a, o, n))))
        {
            let layout = |size| Layout::from_size_align(size, align).unwrap();
            // SAFETY: each block is used within its size, and freed once with its layout.
            unsafe {
                let block = Allocator.alloc_zeroed(layout(old));
                assert!(std::slice::from_raw_parts(block, old).iter().all(|byte| *byte == 0));
                block.write_bytes(7, old);
                let block = Allocator.realloc(block, layout(old), new);
                assert!(block.addr().is_multiple_of(align), "{align} {old} {new}");
                assert!(std::slice::from_raw_parts(block, old.min(new)).iter().all(|byte| *byte == 7));
                block.write_bytes(9, new);
                Allocator.dealloc(block, layout(new));
            }
        }
        let many: Vec<Box<usize>> = (0..usize::from(MAX_BLOCKS) * 4).map(Box::new).collect();
        let free = move || {
            assert!(many.into_iter().enumerate().all(|(position, value)| position == *value));
            FREE.with(|free| free.lengths[0].get())
        };
        assert_eq!(std::thread::spawn(free).join().unwrap(), MAX_BLOCKS);
        drop(vec![vec![0_u8; MAX_SIZE]; 100]);
        assert_eq!(FREE.with(|free| free.lengths[CLASSES - 1].get()), 4);
    }
}
