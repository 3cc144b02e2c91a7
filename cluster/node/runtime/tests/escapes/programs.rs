//! Attacks on the runtime's own program, which runs as root on the machine.

use super::*;
use crate::support::*;
use runtime::{ExecSpec, Runtime};
use tokio::io::AsyncReadExt;

/// Fixture whose shims run a copy of the program, which the test may damage.
async fn with_own_program(name: &str) -> (Fixture, PathBuf) {
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("shim-{name}-{}", std::process::id()));
    std::fs::copy(env!("CARGO_BIN_EXE_runtime-shim"), &program).expect("copy");
    let mut f = Fixture::with_busybox(name).await;
    f.drop_runtime().await;
    let mut cfg = config(&f.root, &f.cgroup);
    cfg.shim_exe = program.clone();
    f.adopt(Runtime::open(cfg).await.expect("open"));
    (f, program)
}

/// CVE-2019-5736, from inside: a process that enters the container runs the machine's program. The attacker keeps the
/// program's file open and overwrites it as soon as it is no longer running.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2019_5736_program_of_a_process_that_enters() {
    let (f, program) = with_own_program("steal").await;
    let before = bytes(&program);
    let mut sandbox = f.sandbox_spec("p");
    sandbox.share_pid = true;
    f.runtime().create_sandbox(sandbox).await.expect("sandbox");
    let spec = attack(&f, "attacker", &["steal-program"]);
    let log = spec.log_path.clone();
    let id = begin(&f, "p", spec).await;
    for _ in 0..40 {
        f.exec(&id, "true").await;
    }
    for n in 0..10 {
        f.run("p", f.spec(&format!("other-{n}"), "true")).await;
    }
    assert_eq!(log_text(&log), "ready\n");
    drop(f);
    assert!(bytes(&program) == before, "the program was overwritten");
    std::fs::remove_file(program).expect("remove");
}

/// CVE-2019-5736, from the image: the container's program is a script with the interpreter `/proc/self/exe`, which is
/// the machine's program until the container's own program has been executed. A library of the image, which is loaded
/// first, keeps the file open.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2019_5736_interpreter_is_the_runtime() {
    let (f, program) = with_own_program("interpreter").await;
    let before = bytes(&program);
    f.sandbox("p").await;
    let script = f.root.join("script");
    std::fs::write(&script, "#!/proc/self/exe\n").expect("write");
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("chmod");
    let library = compile_library();
    let mut spec = f.spec("c", "");
    spec.command = vec!["/script".into()];
    spec.env = vec![("LD_PRELOAD".into(), "/library.so".into())].into();
    spec.mounts =
        vec![mount(&script, "/script"), mount(&library, "/library.so"), mount(attacker(), "/attacker")];
    for dir in ["/lib", "/lib64", "/usr/lib"] {
        if Path::new(dir).exists() {
            spec.mounts.push(Mount { read_only: true, ..mount(dir, dir) });
        }
    }
    let (text, _) = f.run("p", spec.clone()).await;
    assert!(text.starts_with("refused"), "{text}");
    let victim =
        ContainerSpec { command: vec!["/bin/sleep".into(), "1000".into()], env: Vec::new().into(), ..spec };
    let id = f.start("p", victim).await;
    let env = vec![("LD_PRELOAD".to_owned(), "/library.so".to_owned())];
    let entering = ExecSpec { cmd: vec!["/script".into()], env, ..ExecSpec::default() };
    let mut session = f.runtime().exec(&id, entering).await.expect("exec");
    let mut text = String::new();
    session.stdout.take().expect("output").read_to_string(&mut text).await.expect("read");
    assert!(text.starts_with("refused"), "{text}");
    drop(f);
    assert!(bytes(&program) == before, "the program was overwritten");
    std::fs::remove_file(program).expect("remove");
    std::fs::remove_file(library).expect("remove");
}

/// Compiles a library that, when loaded, starts the attacker's program to overwrite the program that loaded it.
fn compile_library() -> PathBuf {
    const SOURCE: &str = r#"
        #[used]
        #[unsafe(link_section = ".init_array")]
        static LOADED: extern "C" fn() = loaded;
        extern "C" fn loaded() {
            use std::os::{fd::AsRawFd, unix::process::CommandExt};
            unsafe extern "C" { fn dup2(from: i32, to: i32) -> i32; }
            let own = std::fs::File::open("/proc/self/exe").unwrap();
            unsafe { dup2(own.as_raw_fd(), 99) };
            std::process::Command::new("/attacker").args(["rewrite", "/proc/self/fd/99"]).env_clear().exec();
        }"#;
    let library = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("library-{}.so", std::process::id()));
    let source = library.with_extension("rs");
    std::fs::write(&source, SOURCE).expect("write");
    let mut command = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    command
        .args(["--edition", "2024", "--crate-type", "cdylib", "-C", "panic=abort", "-o"])
        .arg(&library)
        .arg(&source);
    let output = command.output().expect("rustc runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    std::fs::remove_file(source).expect("remove");
    library
}
