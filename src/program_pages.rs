//! Keeps the code that only the start of a process needs out of its resident memory.

use std::time::Duration;

/// Time after which the start is complete.
const STARTUP: Duration = Duration::from_secs(10);

/// Unmaps the pages of the program after the start. They stay in the page cache until the kernel needs the memory.
pub async fn release_after_startup() {
    tokio::time::sleep(STARTUP).await;
    runtime::shim::release_program_pages();
}
