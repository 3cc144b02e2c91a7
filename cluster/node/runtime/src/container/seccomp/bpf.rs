//! Compiles a seccomp profile to the BPF program that the kernel runs at every system call.
//!
//! For each architecture, a tree of comparisons finds the range that contains the call's number; the code of
//! the range checks the arguments and returns the action. Adjacent numbers with the same action form one
//! range, so that a long list costs only a few steps.

use std::collections::BTreeMap;

use super::calls::{self, Architecture};
use super::profile::{Condition, Operator, Profile, Rule};

/// A BPF instruction in the kernel's layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instruction {
    pub code: u16,
    pub jt: u8,
    pub jf: u8,
    pub k: u32,
}

/// Maximum number of instructions that the kernel accepts.
const MAX_INSTRUCTIONS: usize = 4096;

const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
const AND: u16 = (libc::BPF_ALU | libc::BPF_AND | libc::BPF_K) as u16;
const JUMP: u16 = (libc::BPF_JMP | libc::BPF_JA) as u16;
const EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const AT_LEAST: u16 = (libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K) as u16;
const GREATER: u16 = (libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K) as u16;
const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

/// Offsets in `struct seccomp_data`.
const NUMBER_AT: u32 = 0;
const ARCHITECTURE_AT: u32 = 4;
const ARGUMENTS_AT: u32 = 16;

/// Placeholders for jump targets within a condition: to its end, and to the end of the whole rule.
const HOLDS: u8 = 254;
const FAILS: u8 = 255;

/// On x86_64, numbers from here on belong to the x32 ABI, which most kernels do not support.
const X32: u32 = 0x4000_0000;
const NO_SUCH_CALL: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;

fn plain(code: u16, k: u32) -> Instruction {
    Instruction { code, jt: 0, jf: 0, k }
}

fn branch(code: u16, k: u32, jt: u8, jf: u8) -> Instruction {
    Instruction { code, jt, jf, k }
}

/// Returns the value of `AUDIT_ARCH_...`.
fn audit_number(architecture: Architecture) -> u32 {
    match architecture {
        Architecture::X86_64 => 0xC000_003E,
        Architecture::X86 => 0x4000_0003,
        Architecture::Aarch64 => 0xC000_00B7,
        Architecture::Arm => 0x4000_0028,
    }
}

/// Compiles a profile; `Err` if the program is longer than the kernel accepts.
pub fn assemble(profile: &Profile) -> Result<Vec<Instruction>, String> {
    let mut program = vec![plain(LOAD, ARCHITECTURE_AT)];
    for architecture in &profile.architectures {
        let mut block = vec![plain(LOAD, NUMBER_AT)];
        if *architecture == Architecture::X86_64 {
            block.extend([branch(AT_LEAST, X32, 0, 1), plain(RETURN, NO_SUCH_CALL)]);
        }
        block.extend(tree(&ranges(profile, *architecture)));
        program.extend([branch(EQUAL, audit_number(*architecture), 1, 0), plain(JUMP, block.len() as u32)]);
        program.extend(block);
    }
    // The process uses an architecture that the profile does not cover: its system calls cannot be filtered.
    program.push(plain(RETURN, libc::SECCOMP_RET_KILL_PROCESS));
    if program.len() > MAX_INSTRUCTIONS {
        return Err(format!(
            "the filter has {} instructions; the kernel accepts at most {MAX_INSTRUCTIONS}",
            program.len()
        ));
    }
    Ok(program)
}

/// Returns the first number and the code of every range, in order.
fn ranges(profile: &Profile, architecture: Architecture) -> Vec<(u32, Vec<Instruction>)> {
    let mut rules: BTreeMap<u32, Vec<&Rule>> = BTreeMap::new();
    for rule in &profile.rules {
        for number in rule.names.iter().filter_map(|name| calls::number(name, architecture)) {
            rules.entry(number).or_default().push(rule);
        }
    }
    let default = vec![plain(RETURN, profile.default)];
    let mut found: Vec<(u32, Vec<Instruction>)> = vec![(0, default.clone())];
    let mut next = 0;
    let mut put = |from: u32, code: Vec<Instruction>| match found.last_mut() {
        Some((_, last)) if *last == code => {}
        Some((start, last)) if *start == from => *last = code,
        _ => found.push((from, code)),
    };
    for (number, rules) in rules {
        if number > next {
            put(next, default.clone());
        }
        put(number, verdict(&rules, profile.default));
        next = number + 1;
    }
    // System calls newer than the profile: programs have a fallback for ENOSYS, but not for EPERM.
    let refuses = profile.default & libc::SECCOMP_RET_ACTION_FULL == libc::SECCOMP_RET_ERRNO;
    put(next, if refuses { vec![plain(RETURN, NO_SUCH_CALL)] } else { default });
    found
}

/// Code for a system call: rules with conditions in their order, then the first rule without, then the
/// default action.
fn verdict(rules: &[&Rule], default: u32) -> Vec<Instruction> {
    let mut code = Vec::new();
    for rule in rules.iter().filter(|rule| !rule.conditions.is_empty()) {
        let mut tests: Vec<Instruction> = rule.conditions.iter().flat_map(test).collect();
        let end = tests.len();
        for (at, instruction) in tests.iter_mut().enumerate() {
            // Skips the return instruction after the tests.
            let out = (end - at) as u8;
            instruction.jt = if instruction.jt == FAILS { out } else { instruction.jt };
            instruction.jf = if instruction.jf == FAILS { out } else { instruction.jf };
        }
        code.extend(tests);
        code.push(plain(RETURN, rule.action));
    }
    let always = rules.iter().find(|rule| rule.conditions.is_empty());
    code.push(plain(RETURN, always.map_or(default, |rule| rule.action)));
    code
}

/// Code that continues at its end if the condition holds.
fn test(condition: &Condition) -> Vec<Instruction> {
    let low_at = ARGUMENTS_AT + 8 * u32::from(condition.argument);
    let low = plain(LOAD, low_at);
    let high = plain(LOAD, low_at + 4);
    let halves = |value: u64| (value as u32, (value >> 32) as u32);
    let (value_low, value_high) = halves(condition.value);
    let ordered = |compare: u16, wanted: bool| {
        let (above, last) = if wanted { (HOLDS, (0, FAILS)) } else { (FAILS, (FAILS, 0)) };
        let below = if wanted { FAILS } else { HOLDS };
        vec![
            high,
            branch(GREATER, value_high, above, 0),
            branch(EQUAL, value_high, 0, below),
            low,
            branch(compare, value_low, last.0, last.1),
        ]
    };
    let mut code = match condition.operator {
        Operator::Equal => {
            vec![high, branch(EQUAL, value_high, 0, FAILS), low, branch(EQUAL, value_low, 0, FAILS)]
        }
        Operator::NotEqual => {
            vec![high, branch(EQUAL, value_high, 0, HOLDS), low, branch(EQUAL, value_low, FAILS, 0)]
        }
        Operator::Masked(mask) => {
            let (mask_low, mask_high) = halves(mask);
            vec![
                high,
                plain(AND, mask_high),
                branch(EQUAL, value_high, 0, FAILS),
                low,
                plain(AND, mask_low),
                branch(EQUAL, value_low, 0, FAILS),
            ]
        }
        Operator::AtLeast => ordered(AT_LEAST, true),
        Operator::Greater => ordered(GREATER, true),
        Operator::Less => ordered(AT_LEAST, false),
        Operator::AtMost => ordered(GREATER, false),
    };
    let end = code.len();
    for (at, instruction) in code.iter_mut().enumerate() {
        let out = (end - at - 1) as u8;
        instruction.jt = if instruction.jt == HOLDS { out } else { instruction.jt };
        instruction.jf = if instruction.jf == HOLDS { out } else { instruction.jf };
    }
    code
}

/// Builds a binary search tree over the ranges.
fn tree(ranges: &[(u32, Vec<Instruction>)]) -> Vec<Instruction> {
    match ranges {
        [] => Vec::new(),
        [(_, code)] => code.clone(),
        _ => {
            let (below, above) = ranges.split_at(ranges.len() / 2);
            let first_above = above.first().map_or(0, |(from, _)| *from);
            let below = tree(below);
            let mut code = vec![branch(AT_LEAST, first_above, 0, 1), plain(JUMP, below.len() as u32)];
            code.extend(below);
            code.extend(tree(above));
            code
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::profile::NATIVE;
    use super::*;

    /// Interprets a program as the kernel does.
    fn run(program: &[Instruction], architecture: Architecture, number: u32, arguments: [u64; 6]) -> u32 {
        let mut data = vec![number, audit_number(architecture), 0, 0];
        data.extend(arguments.iter().flat_map(|a| [*a as u32, (*a >> 32) as u32]));
        let mut at = 0;
        let mut accumulator = 0;
        loop {
            let i = program[at];
            at += 1;
            let taken = |condition: bool| usize::from(if condition { i.jt } else { i.jf });
            match i.code {
                LOAD => accumulator = data[i.k as usize / 4],
                AND => accumulator &= i.k,
                JUMP => at += i.k as usize,
                EQUAL => at += taken(accumulator == i.k),
                AT_LEAST => at += taken(accumulator >= i.k),
                GREATER => at += taken(accumulator > i.k),
                RETURN => return i.k,
                other => panic!("instruction {other}"),
            }
        }
    }

    fn profile(rules: Vec<Rule>, default: u32) -> Vec<Instruction> {
        let architectures = vec![Architecture::X86_64, Architecture::X86];
        assemble(&Profile { default, architectures, rules, flags: 0 }).expect("assemble")
    }

    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
    const DENY: u32 = libc::SECCOMP_RET_ERRNO | 1;
    const KILL: u32 = libc::SECCOMP_RET_KILL_PROCESS;

    #[test]
    fn the_action_of_a_call_is_found_by_its_number_on_each_architecture() {
        let rule = |name: &str, action| Rule { names: vec![name.into()], action, conditions: Vec::new() };
        let program = profile(vec![rule("read", ALLOW), rule("openat", ALLOW), rule("mount", KILL)], DENY);
        for (architecture, number, expected) in [
            (Architecture::X86_64, 0, ALLOW),
            (Architecture::X86_64, 1, DENY),
            (Architecture::X86_64, 165, KILL),
            (Architecture::X86_64, 257, ALLOW),
            (Architecture::X86_64, 258, NO_SUCH_CALL),
            (Architecture::X86_64, X32, NO_SUCH_CALL),
            (Architecture::X86, 3, ALLOW),
            (Architecture::X86, 0, DENY),
            (Architecture::X86, 21, KILL),
            (Architecture::Arm, 3, KILL),
        ] {
            assert_eq!(run(&program, architecture, number, [0; 6]), expected, "{architecture:?} {number}");
        }
        let program = profile(vec![rule("mount", KILL)], ALLOW);
        assert_eq!(run(&program, Architecture::X86_64, 100_000, [0; 6]), ALLOW);
    }

    #[test]
    fn the_default_profile_refuses_sockets_that_reach_beyond_the_container() {
        let program = assemble(&super::super::default::profile(u64::MAX)).expect("assemble");
        for (family, expected) in [
            (libc::AF_UNIX, ALLOW),
            (libc::AF_INET, ALLOW),
            (libc::AF_NETLINK, ALLOW),
            (libc::AF_PACKET, ALLOW),
            (libc::AF_ALG, DENY),
            (libc::AF_VSOCK, DENY),
        ] {
            // The kernel ignores the upper half of the argument.
            for argument in [family as u64, family as u64 | 1 << 32] {
                let action = run(&program, NATIVE.0, libc::SYS_socket as u32, [argument, 0, 0, 0, 0, 0]);
                assert_eq!(action, expected, "{family} {argument:#x}");
            }
        }
    }

    #[test]
    fn the_default_profile_allows_reading_clocks_and_mounts_without_capabilities() {
        let program = assemble(&super::super::default::profile(0)).expect("assemble");
        for call in [libc::SYS_clock_adjtime as u32, syscalls::Sysno::statmount.id() as u32] {
            assert_eq!(run(&program, NATIVE.0, call, [0; 6]), ALLOW, "{call}");
        }
        assert_eq!(run(&program, NATIVE.0, libc::SYS_clock_settime as u32, [0; 6]), DENY);
    }

    #[test]
    fn arguments_are_compared_with_all_64_bits() {
        const BIG: u64 = 0x2_0000_0005;
        let cases: [(Operator, &[u64], &[u64]); 7] = [
            (Operator::Equal, &[BIG], &[5, BIG + 1, 0]),
            (Operator::NotEqual, &[5, BIG + 1, 0], &[BIG]),
            (Operator::AtLeast, &[BIG, BIG + 1, 0x3_0000_0000], &[BIG - 1, 6, 0x1_FFFF_FFFF]),
            (Operator::Greater, &[BIG + 1, 0x3_0000_0000], &[BIG, 6, 0x1_FFFF_FFFF]),
            (Operator::Less, &[BIG - 1, 6, 0x1_FFFF_FFFF], &[BIG, BIG + 1, 0x3_0000_0000]),
            (Operator::AtMost, &[BIG, 6, 0x1_FFFF_FFFF], &[BIG + 1, 0x3_0000_0000]),
            (Operator::Masked(0x2_0000_000F), &[BIG, BIG | 0xF0, BIG | 1 << 40], &[5, BIG + 1]),
        ];
        for (operator, holds, fails) in cases {
            let condition = Condition { argument: 2, operator, value: BIG };
            let first = Condition { argument: 0, operator: Operator::Equal, value: 7 };
            let conditions = vec![first, condition];
            let program = profile(vec![Rule { names: vec!["read".into()], action: ALLOW, conditions }], KILL);
            for (values, expected) in [(holds, ALLOW), (fails, KILL)] {
                for value in values {
                    let got = run(&program, Architecture::X86_64, 0, [7, 0, *value, 0, 0, 0]);
                    assert_eq!(got, expected, "{operator:?} {value:#x}");
                    assert_eq!(run(&program, Architecture::X86_64, 0, [8, 0, *value, 0, 0, 0]), KILL);
                }
            }
        }
    }
}
