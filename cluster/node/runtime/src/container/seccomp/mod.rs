//! Seccomp filters: compiled when a container is created, installed by every process that starts in it.
//!
//! `profile` parses the JSON format, `default` is the profile `RuntimeDefault`, `calls` has the system call
//! numbers, `bpf` is the compiler, `oci` converts profiles for runtime handlers.

mod bpf;
mod calls;
mod default;
mod oci;
mod profile;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::spec::Seccomp;
use crate::sys;

/// Maximum number of cached default filters, one for each set of capabilities.
const MAX_COMPILED: usize = 16;
/// Maximum size of a profile, in bytes.
const MAX_PROFILE_BYTES: u64 = 4 << 20;

/// A compiled filter; without instructions it allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    flags: u32,
    /// Instructions in the kernel's memory layout.
    program: Vec<u64>,
}

impl Filter {
    /// Compiles the filter of a specification for a container with these capabilities. `Err` contains the
    /// path of the profile and the reason.
    pub fn compile(seccomp: &Seccomp, capabilities: u64) -> Result<Filter, String> {
        match seccomp {
            Seccomp::Unconfined => Ok(Filter::default()),
            Seccomp::RuntimeDefault => Filter::runtime_default(capabilities),
            Seccomp::Localhost(path) => load(path, capabilities, Filter::from_profile),
        }
    }

    /// Returns the default filter. It is cached, because most containers have the same capabilities.
    fn runtime_default(capabilities: u64) -> Result<Filter, String> {
        static COMPILED: Mutex<BTreeMap<u64, Filter>> = Mutex::new(BTreeMap::new());
        if let Some(filter) = COMPILED.lock().get(&capabilities) {
            return Ok(filter.clone());
        }
        let filter = Filter::from_profile(&default::profile(capabilities))?;
        let mut compiled = COMPILED.lock();
        if compiled.len() < MAX_COMPILED {
            compiled.insert(capabilities, filter.clone());
        }
        Ok(filter)
    }

    /// Compiles a filter with which these system calls report success and do nothing.
    pub fn ignoring<'n>(calls: impl Iterator<Item = &'n &'n str>) -> io::Result<Filter> {
        let names: Vec<String> = calls.map(|name| (*name).to_owned()).collect();
        if names.is_empty() {
            return Ok(Filter::default());
        }
        // The error number 0 is a success.
        let rules = vec![profile::Rule { names, action: libc::SECCOMP_RET_ERRNO, conditions: Vec::new() }];
        let architectures = vec![profile::NATIVE.0, profile::NATIVE.1];
        let profile = profile::Profile { default: libc::SECCOMP_RET_ALLOW, architectures, rules, flags: 0 };
        Filter::from_profile(&profile).map_err(io::Error::other)
    }

    fn from_profile(profile: &profile::Profile) -> Result<Filter, String> {
        let pack = |i: bpf::Instruction| {
            u64::from(i.code) | u64::from(i.jt) << 16 | u64::from(i.jf) << 24 | u64::from(i.k) << 32
        };
        Ok(Filter { flags: profile.flags, program: bpf::assemble(profile)?.into_iter().map(pack).collect() })
    }

    /// Returns whether it allows everything.
    pub fn is_empty(&self) -> bool {
        self.program.is_empty()
    }

    /// Installs the filter for this process and its future children. Does not set `no_new_privs`.
    pub fn install(&self) -> io::Result<()> {
        if self.program.is_empty() {
            return Ok(());
        }
        let unpack = |i: &u64| libc::sock_filter {
            code: *i as u16,
            jt: (*i >> 16) as u8,
            jf: (*i >> 24) as u8,
            k: (*i >> 32) as u32,
        };
        let mut program: Vec<libc::sock_filter> = self.program.iter().map(unpack).collect();
        let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
        // SAFETY: the kernel copies the program, which lives through the call.
        let done = unsafe {
            libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                self.flags,
                &filter as *const libc::sock_fprog,
            )
        };
        sys::check(done as libc::c_int).map(drop)
    }
}

/// Returns the profile of a specification in the format of runtime handlers; `None` if it is unconfined. Errors are
/// those of [`Filter::compile`].
pub fn oci_profile(seccomp: &Seccomp, capabilities: u64) -> Result<Option<serde_json::Value>, String> {
    match seccomp {
        Seccomp::Unconfined => Ok(None),
        Seccomp::RuntimeDefault => Ok(Some(oci::runtime_default(capabilities))),
        Seccomp::Localhost(path) => load(path, capabilities, |profile| Ok(Some(oci::document(profile)))),
    }
}

/// Reads the profile in a file and converts it.
fn load<T>(
    path: &Path,
    capabilities: u64,
    convert: impl FnOnce(&profile::Profile) -> Result<T, String>,
) -> Result<T, String> {
    let named = |e: String| format!("{:?}: {e}", path.display());
    let text = read(path).map_err(|e| named(super::error_text(&e)))?;
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let kernel = profile::kernel_version(&release).unwrap_or_default();
    let target = profile::Target { capabilities, kernel };
    profile::parse(&text, target).and_then(|profile| convert(&profile)).map_err(named)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let mut text = Vec::new();
    match file.take(MAX_PROFILE_BYTES + 1).read_to_end(&mut text)? as u64 {
        length if length > MAX_PROFILE_BYTES => {
            Err(io::Error::new(io::ErrorKind::InvalidInput, format!("larger than {MAX_PROFILE_BYTES} bytes")))
        }
        _ => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_profile_compiles_for_all_capabilities() {
        for capabilities in [0, 0xA804_25FB, u64::MAX] {
            let filter = Filter::compile(&Seccomp::RuntimeDefault, capabilities).expect("compile");
            assert!((100..4096).contains(&filter.program.len()), "{}", filter.program.len());
        }
        assert_eq!(Filter::compile(&Seccomp::Unconfined, 0), Ok(Filter::default()));
    }

    #[test]
    fn errors_name_the_unreadable_profile() {
        let error = Filter::compile(&Seccomp::Localhost("/no/such.json".into()), 0).expect_err("missing");
        assert_eq!(error, "\"/no/such.json\": no such file or directory");
        let error = Filter::compile(&Seccomp::Localhost("/dev/zero".into()), 0).expect_err("device");
        assert_eq!(error, "\"/dev/zero\": not a regular file");
    }
}
