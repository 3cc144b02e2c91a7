//! The pages of the program: shims share its constants, and guards lock it in memory.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

/// Replaces relocated constants (`PT_GNU_RELRO`) by a mapping of a memory file. The loader writes them when
/// the program is started, so that they count as private memory of the process, several megabytes of it, and
/// every fork copies their page tables. Pages of a file are mapped when they are used.
pub fn share_constants() -> io::Result<()> {
    for (start, length) in pages_of(|header| header.p_type == libc::PT_GNU_RELRO) {
        // SAFETY: these pages are mapped and readable for as long as the program runs.
        let content = unsafe { std::slice::from_raw_parts(start as *const u8, length) };
        let mut file = File::from(rustix::fs::memfd_create(c"constants", rustix::fs::MemfdFlags::CLOEXEC)?);
        file.write_all(content)?;
        let flags = libc::MAP_PRIVATE | libc::MAP_FIXED;
        // SAFETY: the old bytes are replaced by the same ones atomically; the loader has made them
        // permanently read-only.
        let mapped =
            unsafe { libc::mmap(start as *mut _, length, libc::PROT_READ, flags, file.as_raw_fd(), 0) };
        if mapped == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Keeps the program and its libraries in memory, so that running them needs no disk. All processes share these pages.
pub fn lock_program() -> io::Result<()> {
    let flags = rustix::mm::MlockAllFlags::CURRENT
        | rustix::mm::MlockAllFlags::FUTURE
        | rustix::mm::MlockAllFlags::ONFAULT;
    rustix::mm::mlockall(flags)?;
    for (start, length) in
        pages_of(|header| header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_W == 0)
    {
        // SAFETY: these pages are mapped for as long as the program runs, and their content does not change.
        unsafe { rustix::mm::mlock(start as *mut _, length) }?;
    }
    Ok(())
}

/// Returns address and length of the selected segments of the program and its libraries, in whole pages.
fn pages_of(mut wanted: impl FnMut(&libc::Elf64_Phdr) -> bool) -> Vec<(usize, usize)> {
    let page = rustix::param::page_size();
    let mut found = Vec::new();
    let mut visit = |base: u64, header: &libc::Elf64_Phdr| {
        let start = (base + header.p_vaddr) as usize;
        // Rounded like the loader rounds the part that it makes read-only.
        let first = start & !(page - 1);
        let end = (start + header.p_memsz as usize) & !(page - 1);
        if wanted(header) && first < end {
            found.push((first, end - first));
        }
    };
    let mut visit: &mut dyn FnMut(u64, &libc::Elf64_Phdr) = &mut visit;
    // SAFETY: the callback gets the closure back as its last argument; it lives through the call.
    unsafe { libc::dl_iterate_phdr(Some(visit_object), (&raw mut visit).cast()) };
    found
}

/// Calls the closure of `pages_of` for every program header of a loaded object.
unsafe extern "C" fn visit_object(
    info: *mut libc::dl_phdr_info,
    _size: libc::size_t,
    visit: *mut libc::c_void,
) -> libc::c_int {
    // SAFETY: the loader passes a valid description of a loaded object, and `pages_of` its closure.
    let (info, headers, visit) = unsafe {
        let info = &*info;
        let headers = std::slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum.into());
        (info, headers, &mut *visit.cast::<&mut dyn FnMut(u64, &libc::Elf64_Phdr)>())
    };
    headers.iter().for_each(|header| visit(info.dlpi_addr, header));
    0
}
