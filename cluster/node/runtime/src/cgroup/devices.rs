//! The list of devices that a cgroup may open: the devices controller of cgroup v1, and an eBPF program of type
//! `BPF_PROG_TYPE_CGROUP_DEVICE` for cgroup v2. Both last as long as the cgroup.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use crate::sys::write_control;

/// Devices that may be opened, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// Block device if true, character device if false.
    pub block: bool,
    /// Major number.
    pub major: u32,
    /// Minor number; `None` matches all.
    pub minor: Option<u32>,
    /// Allow reading.
    pub read: bool,
    /// Allow writing.
    pub write: bool,
}

/// Character devices that every container may use, as with runc: null, zero, full, random, urandom, tty, ptmx, tun
/// and pseudoterminals. Creating a tunnel requires CAP_NET_ADMIN.
const DEFAULT: [(u32, Option<u32>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(2)),
    (10, Some(200)),
    (136, None),
];

/// Returns the rules for the default devices, followed by `more`.
pub fn with_defaults(more: &[Rule]) -> Vec<Rule> {
    let rule = |(major, minor)| Rule { block: false, major, minor, read: true, write: true };
    [&DEFAULT.map(rule), more].concat()
}

/// Allows the processes of a new cgroup v1 to open only these devices, and to create nodes of all.
pub fn allow_v1(dir: &Path, rules: &[Rule]) -> io::Result<()> {
    write_control(&dir.join("devices.deny"), "a")?;
    let line = |rule: &Rule| {
        let kind = if rule.block { 'b' } else { 'c' };
        let minor = rule.minor.map_or("*".to_owned(), |minor| minor.to_string());
        let read = if rule.read { "r" } else { "" };
        let write = if rule.write { "w" } else { "" };
        format!("{kind} {}:{minor} {read}{write}m", rule.major)
    };
    for line in rules.iter().map(line).chain(["b *:* m", "c *:* m"].map(str::to_owned)) {
        match write_control(&dir.join("devices.allow"), &line) {
            // The machine is itself a container, and may not use this device.
            Err(e) if e.raw_os_error() == Some(libc::EPERM) => {}
            other => other?,
        }
    }
    Ok(())
}

const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_TYPE_DEVICE: u32 = 6;
/// `BPF_F_ALLOW_MULTI`: the programs of parent cgroups apply, too.
const ALLOW_MULTI: u32 = 2;

const ACCESS_MKNOD: i32 = 1;
const ACCESS_READ: i32 = 2;
const ACCESS_WRITE: i32 = 4;
const TYPE_BLOCK: i32 = 1;
const TYPE_CHARACTER: i32 = 2;

/// Encodes an eBPF instruction: code, registers, offset, constant.
fn instruction(code: u8, to: u8, from: u8, offset: i16, constant: i32) -> u64 {
    let registers = u64::from(to | from << 4) << 8;
    u64::from(code) | registers | u64::from(offset as u16) << 16 | u64::from(constant as u32) << 32
}

/// Assembles the program. It returns 1 to allow and 0 to deny. `mknod` is always allowed, because only
/// opening a device matters.
fn program(rules: &[Rule]) -> Vec<u64> {
    const LOAD: u8 = 0x61;
    const SHIFT: u8 = 0x77;
    const AND: u8 = 0x57;
    const SET: u8 = 0xb7;
    const COPY: u8 = 0xbf;
    const UNLESS_EQUAL: u8 = 0x55;
    const EXIT: u8 = 0x95;
    // Registers: 2 device type, 3 requested access, 4 and 5 major and minor number, 6 the access that the
    // rule does not allow.
    let mut code = vec![
        instruction(LOAD, 2, 1, 0, 0),
        instruction(COPY, 3, 2, 0, 0),
        instruction(SHIFT, 3, 0, 0, 16),
        instruction(AND, 2, 0, 0, 0xFFFF),
        instruction(LOAD, 4, 1, 4, 0),
        instruction(LOAD, 5, 1, 8, 0),
        instruction(AND, 3, 0, 0, !ACCESS_MKNOD),
        instruction(UNLESS_EQUAL, 3, 0, 2, 0),
        instruction(SET, 0, 0, 0, 1),
        instruction(EXIT, 0, 0, 0, 0),
    ];
    for rule in rules {
        let allowed = if rule.read { ACCESS_READ } else { 0 } | if rule.write { ACCESS_WRITE } else { 0 };
        let kind = if rule.block { TYPE_BLOCK } else { TYPE_CHARACTER };
        // A test that fails skips the rest of the rule.
        let mut tests = vec![(2, kind), (4, rule.major as i32)];
        tests.extend(rule.minor.map(|minor| (5, minor as i32)));
        let length = tests.len() as i16 + 5;
        for (at, (register, value)) in tests.iter().enumerate() {
            code.push(instruction(UNLESS_EQUAL, *register, 0, length - at as i16 - 1, *value));
        }
        code.extend([
            instruction(COPY, 6, 3, 0, 0),
            instruction(AND, 6, 0, 0, !allowed),
            instruction(UNLESS_EQUAL, 6, 0, 2, 0),
            instruction(SET, 0, 0, 0, 1),
            instruction(EXIT, 0, 0, 0, 0),
        ]);
    }
    code.extend([instruction(SET, 0, 0, 0, 0), instruction(EXIT, 0, 0, 0, 0)]);
    code
}

/// Arguments of `bpf(2)`; only the fields that are used here.
#[repr(C)]
#[derive(Default)]
struct LoadArguments {
    kind: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
}

#[repr(C)]
#[derive(Default)]
struct AttachArguments {
    target: u32,
    program: u32,
    kind: u32,
    flags: u32,
}

fn bpf<T>(command: libc::c_int, arguments: &T) -> io::Result<libc::c_int> {
    // SAFETY: the structure and what it points to live through the call; the size is the structure's.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, arguments as *const T, size_of::<T>()) };
    crate::sys::check(done as libc::c_int)
}

/// Allows the processes of a cgroup v2 to open only these devices. `dir` is the cgroup's directory.
pub fn allow_v2(dir: &Path, rules: &[Rule]) -> io::Result<()> {
    let dir = std::fs::File::open(dir)?;
    let code = program(rules);
    let arguments = LoadArguments {
        kind: PROG_TYPE_CGROUP_DEVICE,
        instruction_count: code.len() as u32,
        instructions: code.as_ptr() as u64,
        license: c"GPL".as_ptr() as u64,
        ..LoadArguments::default()
    };
    let program = bpf(PROG_LOAD, &arguments)?;
    // SAFETY: the descriptor is new and owned by nothing else.
    let program = unsafe { OwnedFd::from_raw_fd(program) };
    let arguments = AttachArguments {
        target: dir.as_raw_fd() as u32,
        program: program.as_raw_fd() as u32,
        kind: ATTACH_TYPE_DEVICE,
        flags: ALLOW_MULTI,
    };
    bpf(PROG_ATTACH, &arguments).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interprets a program as the kernel does, for one access.
    fn run(program: &[u64], block: bool, access: i32, major: i32, minor: i32) -> i64 {
        let kind = if block { TYPE_BLOCK } else { TYPE_CHARACTER };
        let context = [access << 16 | kind, major, minor];
        let mut registers = [0i64; 11];
        let mut at = 0;
        loop {
            let i = program[at];
            at += 1;
            let to = (i >> 8 & 15) as usize;
            let from = (i >> 12 & 15) as usize;
            let offset = (i >> 16) as i16;
            let constant = i64::from((i >> 32) as i32);
            match i as u8 {
                0x61 => registers[to] = i64::from(context[offset as usize / 4]),
                0x77 => registers[to] = (registers[to] as u64 >> constant) as i64,
                0x57 => registers[to] &= constant,
                0xb7 => registers[to] = constant,
                0xbf => registers[to] = registers[from],
                0x55 if registers[to] != constant => at = (at as i64 + i64::from(offset)) as usize,
                0x55 => {}
                0x95 => return registers[0],
                other => panic!("instruction {other:#x}"),
            }
        }
    }

    #[test]
    fn only_devices_of_a_rule_can_be_opened() {
        let rule = |block, major, minor, write| Rule { block, major, minor, read: true, write };
        let code = program(&[
            rule(false, 1, Some(3), true),
            rule(false, 136, None, true),
            rule(true, 7, Some(0), false),
        ]);
        for (block, access, major, minor, expected) in [
            (false, ACCESS_READ | ACCESS_WRITE, 1, 3, 1),
            (false, ACCESS_READ, 1, 1, 0),
            (true, ACCESS_READ, 1, 3, 0),
            (false, ACCESS_WRITE, 136, 77, 1),
            (true, ACCESS_READ, 7, 0, 1),
            (true, ACCESS_WRITE, 7, 0, 0),
            (true, ACCESS_READ | ACCESS_WRITE, 7, 0, 0),
            (true, ACCESS_MKNOD, 8, 0, 1),
            (true, 0, 8, 0, 1),
            (true, ACCESS_MKNOD | ACCESS_READ, 8, 0, 0),
        ] {
            assert_eq!(run(&code, block, access, major, minor), expected, "{block} {access} {major}:{minor}");
        }
    }
}
