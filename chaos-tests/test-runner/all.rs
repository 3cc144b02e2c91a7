//! The only test program that `cargo test` starts. It runs all others.

fn main() -> std::process::ExitCode {
    test_runner::run(std::env::args().skip(1).collect())
}
