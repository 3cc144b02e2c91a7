//! The live heap of a daemon, by the functions that have allocated it.
//!
//! With [`VARIABLE`] in its environment, a daemon keeps a sample of its heap in a memfd. `src/support/heap_profile.rs` has the format.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

pub const VARIABLE: &str = "TRIREME_HEAP_PROFILE";
const RECORD_WORDS: usize = 32;
/// Number of functions that name a site.
const SITE_DEPTH: usize = 3;
/// These allocate for their callers, and do not tell whose memory it is.
const HELPERS: [&str; 14] = [
    "_",
    "alloc::",
    "core::",
    "std::",
    "trireme::support::",
    "hashbrown::",
    "indexmap::",
    "bytes::",
    "triomphe::",
    "tokio::runtime::",
    "tokio::task::",
    "serde",
    "api::json::",
    "&",
];

/// The names of a program's functions by their addresses.
pub struct Functions(BTreeMap<usize, String>);

impl Functions {
    pub fn of(program: &Path) -> Functions {
        let table = test_support::run(Command::new("nm").args(["--demangle", "--defined-only"]).arg(program));
        let function = |line: &str| {
            let [address, "t" | "T" | "W", name] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            Some((usize::from_str_radix(address, 16).ok()?, without_type_arguments(name)))
        };
        let functions: BTreeMap<_, _> = table.lines().filter_map(function).collect();
        assert!(!functions.is_empty(), "{} has no symbols", program.display());
        Functions(functions)
    }

    /// Returns the megabytes of a process's live heap for each site.
    pub fn sites(&self, pid: u32) -> BTreeMap<String, f64> {
        let is_profile =
            |path: &Path| fs::read_link(path).is_ok_and(|to| to.to_string_lossy().contains("heap-profile"));
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").flatten();
        let profile = descriptors.map(|entry| entry.path()).find(|path| is_profile(path));
        let profile = fs::read(profile.expect("the process has a heap profile")).expect("a readable profile");
        let words: Vec<usize> =
            profile.as_chunks().0.iter().map(|word| usize::from_ne_bytes(*word)).collect();
        let start = start_of_program(pid);
        let mut sites = BTreeMap::new();
        for [bytes, stack @ ..] in words.as_chunks::<RECORD_WORDS>().0.iter().filter(|record| record[0] > 0) {
            // A return address can be the first of the next function.
            let name =
                |address: &usize| Some(self.0.range(..address.checked_sub(start)?).next_back()?.1.as_str());
            let mut names: Vec<&str> = stack.iter().filter_map(name).collect();
            names.retain(|name| !HELPERS.iter().any(|helper| name.starts_with(helper)));
            names.dedup();
            names.truncate(SITE_DEPTH);
            *sites.entry(names.join(" < ")).or_default() += *bytes as f64 / 1e6;
        }
        sites
    }
}

fn start_of_program(pid: u32) -> usize {
    let program = fs::read_link(format!("/proc/{pid}/exe")).expect("it runs");
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("it runs");
    let first = maps.lines().find(|line| line.ends_with(&*program.to_string_lossy()));
    let start = first.and_then(|line| usize::from_str_radix(line.split_once('-')?.0, 16).ok());
    start.expect("the program is mapped")
}

/// Shortens `<a::B<C> as d::E>::f::<G>` to `a::B::f`.
fn without_type_arguments(name: &str) -> String {
    let (mut depth, mut short) = (0_usize, String::new());
    // The trait is left out like a type argument, up to the bracket that ends the type.
    for letter in name.trim_start_matches('<').replace("->", "").replacen(" as ", "\0", 1).chars() {
        match letter {
            '<' => depth += 1,
            '\0' if depth == 0 => depth = 1,
            '>' => depth = depth.saturating_sub(1),
            _ if depth == 0 => short.push(letter),
            _ => {}
        }
    }
    short.replace("::::", "::").trim_end_matches(':').to_owned()
}
