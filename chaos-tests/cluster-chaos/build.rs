//! Compiles the code that runs inside the cluster, with nothing but the standard library.

use std::env;
use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=guests");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    for (name, option) in [("witness", "-Ctarget-feature=+crt-static"), ("machine", "--crate-type=cdylib")] {
        let mut command = Command::new(env::var_os("RUSTC").expect("cargo sets RUSTC"));
        command.args([
            &format!("guests/{name}.rs"),
            option,
            "--edition=2024",
            "-Copt-level=1",
            "-Cpanic=abort",
        ]);
        let status =
            command.args(["-Cstrip=symbols", "-o"]).arg(out.join(name)).status().expect("rustc runs");
        assert!(status.success(), "compiling guests/{name}.rs failed");
    }
}
