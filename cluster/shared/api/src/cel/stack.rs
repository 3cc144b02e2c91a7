//! Work that needs a large stack.

use base::panics;

/// Runs `work` on a 128 MiB stack: the compiler needs tens of kilobytes per bracket, and the evaluation of long
/// chains a few per operator. Returns `None` after a panic.
pub(crate) fn on_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Option<T> {
    const STACK: usize = 128 << 20;
    std::thread::scope(|scope| {
        let work = || panics::catch(work);
        let thread = std::thread::Builder::new().stack_size(STACK).spawn_scoped(scope, work);
        thread.ok()?.join().ok()?.ok()
    })
}
