//! Library that gives a daemon a wall clock and a boot ID of its own. It is loaded with `LD_PRELOAD`.
//!
//! For `--config=FILE`, `FILE.clock` has the offset of the clock in seconds, as 8 bytes, and `FILE.boot` the boot ID. A command
//! can name FILE in the variable `CLOCK_OF_CONFIG`. Other processes, and missing files, get those of the machine.

use std::ffi::{CStr, CString, c_char, c_int, c_long, c_uint, c_void};
use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};

const RTLD_NEXT: *mut c_void = std::ptr::without_provenance_mut(usize::MAX);
const AT_FDCWD: c_int = -100;
const CLOCK_REALTIME: c_int = 0;
const PROT_READ: c_int = 1;
const MAP_SHARED: c_int = 1;

type ClockGettime = unsafe extern "C" fn(c_int, *mut [i64; 2]) -> c_int;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, name: *const c_char) -> Option<ClockGettime>;
    fn mmap(
        at: *mut c_void,
        length: usize,
        protection: c_int,
        flags: c_int,
        fd: c_int,
        offset: c_long,
    ) -> *mut c_void;
    fn openat(dir: c_int, path: *const c_char, flags: c_int, ...) -> c_int;
}

static CLOCK_GETTIME: OnceLock<ClockGettime> = OnceLock::new();
static OFFSET: OnceLock<&AtomicI64> = OnceLock::new();
static BOOT_ID: OnceLock<CString> = OnceLock::new();

#[used]
#[unsafe(link_section = ".init_array")]
static START: unsafe extern "C" fn(c_int, *const *const c_char) = start;

unsafe extern "C" fn start(count: c_int, arguments: *const *const c_char) {
    // SAFETY: glibc passes the arguments of `main`.
    let argument =
        |index| unsafe { CStr::from_ptr(*arguments.add(index)) }.to_str().ok()?.strip_prefix("--config=");
    let inherited = std::env::var("CLOCK_OF_CONFIG").ok();
    let Some(config) = (0..count as usize).find_map(argument).or(inherited.as_deref()) else { return };
    if let Ok(file) = std::fs::File::open(format!("{config}.clock")) {
        // SAFETY: the file keeps its 8 bytes, and the mapping is never removed.
        let offset = unsafe { mmap(std::ptr::null_mut(), 8, PROT_READ, MAP_SHARED, file.as_raw_fd(), 0) };
        assert!(offset.addr() != usize::MAX, "cannot map {config}.clock");
        OFFSET.get_or_init(|| unsafe { &*offset.cast() });
    }
    let boot_id = format!("{config}.boot");
    if std::path::Path::new(&boot_id).exists() {
        BOOT_ID.get_or_init(|| CString::new(boot_id).expect("a path"));
    }
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut [i64; 2]) -> c_int {
    // SAFETY: the C library has this function, and the caller passes a `timespec`.
    unsafe {
        let real =
            CLOCK_GETTIME.get_or_init(|| dlsym(RTLD_NEXT, c"clock_gettime".as_ptr()).expect("a C library"));
        let result = real(clock, time);
        if let (0, CLOCK_REALTIME, Some(offset)) = (result, clock, OFFSET.get()) {
            (*time)[0] += offset.load(Ordering::Relaxed);
        }
        result
    }
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
    // SAFETY: the caller passes a C string.
    unsafe {
        let own = BOOT_ID.get().filter(|_| CStr::from_ptr(path) == c"/proc/sys/kernel/random/boot_id");
        openat(AT_FDCWD, own.map_or(path, |own| own.as_ptr()), flags, mode)
    }
}
