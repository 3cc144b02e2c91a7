//! Shim for tests, equivalent to the program's hidden `shim` subcommand.

fn main() {
    let mut args: Vec<_> = std::env::args_os().skip(1).collect();
    if args.first().is_some_and(|a| a == "shim") {
        runtime::shim::main(args.split_off(1));
    }
    eprintln!("usage: runtime-shim shim ROOT CGROUP");
}
