//! System call numbers by name, for the architectures whose programs can run on the supported machines.

use std::ops::RangeInclusive;

use syscalls::{aarch64, arm, x86, x86_64};

/// The calls for 64-bit times on 32-bit machines. The crate also lists them for aarch64, which does not have them.
const TIME64: RangeInclusive<i32> = 403..=423;
/// The calls that only ARM has are numbered from here.
const ARM_PRIVATE: i32 = 0xf_0000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Architecture {
    X86_64,
    X86,
    Aarch64,
    Arm,
}

/// Returns the number of a system call; `None` if the architecture does not have it.
pub fn number(name: &str, architecture: Architecture) -> Option<u32> {
    let number = match (architecture, name) {
        // The crate lacks these.
        (_, "listns") => 470,
        (_, "rseq_slice_yield") => 471,
        (Architecture::Arm, "breakpoint") => ARM_PRIVATE + 1,
        (Architecture::Arm, "cacheflush") => ARM_PRIVATE + 2,
        (Architecture::Arm, "set_tls") => ARM_PRIVATE + 5,
        (Architecture::Arm, "get_tls") => ARM_PRIVATE + 6,
        // Its names for these are not those of the kernel and of profiles.
        (Architecture::X86, "break") => x86::Sysno::r#break.id(),
        (Architecture::Aarch64, "newfstatat") => aarch64::Sysno::fstatat.id(),
        (Architecture::Aarch64, "fstatat") => return None,

        (Architecture::X86_64, _) => name.parse::<x86_64::Sysno>().ok()?.id(),
        (Architecture::X86, _) => name.parse::<x86::Sysno>().ok()?.id(),
        (Architecture::Aarch64, _) => name.parse::<aarch64::Sysno>().ok()?.id(),
        (Architecture::Arm, _) => name.parse::<arm::Sysno>().ok()?.id(),
    };
    let exists = architecture != Architecture::Aarch64 || !TIME64.contains(&number);
    exists.then_some(number.cast_unsigned())
}

#[cfg(test)]
mod tests {
    use super::Architecture::*;
    use super::*;

    #[test]
    fn numbers_are_those_of_the_kernel() {
        for (name, expected) in [
            ("write", [Some(1), Some(4), Some(64), Some(4)]),
            ("newfstatat", [Some(262), None, Some(79), None]),
            ("fstatat", [None; 4]),
            ("futex_time64", [None, Some(422), None, Some(422)]),
            ("set_tls", [None, None, None, Some(983_045)]),
            ("break", [None, Some(17), None, None]),
            ("listns", [Some(470); 4]),
        ] {
            assert_eq!([X86_64, X86, Aarch64, Arm].map(|machine| number(name, machine)), expected, "{name}");
        }
    }
}
