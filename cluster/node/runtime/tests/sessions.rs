//! exec, attach and terminals. Needs root and Debian's busybox-static.

use std::time::Duration;

use crate::support::*;
use runtime::*;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn words(text: &[&str]) -> Vec<String> {
    text.iter().map(|w| w.to_string()).collect()
}

async fn read_until(reader: &mut handle::Reader, wanted: &str) -> String {
    let mut seen = String::new();
    let read = async {
        let mut chunk = [0; 1024];
        while !seen.contains(wanted) {
            let count = reader.read(&mut chunk).await.expect("read");
            assert!(count > 0, "ended before {wanted:?}: {seen:?}");
            seen += &String::from_utf8_lossy(&chunk[..count]);
        }
    };
    if tokio::time::timeout(test_support::wait::TIMEOUT, read).await.is_err() {
        panic!("no {wanted:?} in {seen:?}");
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_runs_a_process_in_the_container() {
    let f = Fixture::with_busybox("exec").await;
    f.sandbox("p").await;
    let mut spec = f.spec("c", "sleep 1000");
    spec.env = vec![("A".into(), "b".into())].into();
    spec.user.uid = Some(33);
    let id = f.start("p", spec).await;
    let done = f.exec(&id, "echo $A; pwd; id -u; hostname; echo e >&2; exit 5").await;
    assert_eq!((done.code, done.out.as_str(), done.err.as_str()), (5, "b\n/tmp\n33\np-host\n", "e\n"));
    assert!(f.exec(&id, "cat /proc/self/cgroup").await.out.contains("/"));
    let error = f.runtime().exec(&id, ExecSpec { cmd: words(&["foo"]), ..ExecSpec::default() }).await;
    match error.err().expect("missing") {
        ExecError::Start { exit_code, message } => {
            assert_eq!(
                (exit_code, message.as_str()),
                (127, "exec: \"foo\": executable file not found in $PATH")
            );
        }
        other => panic!("{other}"),
    }
    let spec = ExecSpec { cmd: words(&["cat"]), stdin: true, ..ExecSpec::default() };
    let mut session = f.runtime().exec(&id, spec).await.expect("exec");
    let mut stdin = session.stdin.take().expect("stdin");
    stdin.write_all(b"through the pipe").await.expect("write");
    drop(stdin);
    let mut text = String::new();
    session.stdout.take().expect("stdout").read_to_string(&mut text).await.expect("read");
    assert_eq!(text, "through the pipe");
    assert_eq!(session.wait().await.expect("wait"), 0);
    let timeout = Duration::from_secs(2);
    let run = f.runtime().exec_sync(&id, words(&["sleep", "555"]), timeout, MAX_OUTPUT).await;
    let error = run.expect_err("timeout");
    assert!(matches!(error, ExecError::Timeout(_)), "{error}");
    wait_for_async(|| async { !f.exec(&id, "ps").await.out.contains("sleep 555") }).await;
    f.runtime().stop_container(&id, libc::SIGTERM, Duration::ZERO).await.expect("stop");
    let error = f.runtime().exec(&id, ExecSpec { cmd: words(&["true"]), ..ExecSpec::default() }).await;
    assert!(error.err().expect("ended").to_string().contains("exited"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_a_stalled_shim_never_started_has_not_timed_out() {
    let f = Fixture::with_busybox("execstall").await;
    let shim = Pid::from_raw(f.sandbox("p").await.pid as i32).expect("the shim's pid");
    let id = f.start("p", f.spec("c", "sleep 1000")).await;
    kill_process(shim, Signal::STOP).expect("stop");
    let run = f.runtime().exec_sync(&id, words(&["true"]), Duration::from_millis(200), MAX_OUTPUT).await;
    kill_process(shim, Signal::CONT).expect("continue");
    assert!(matches!(run, Err(ExecError::NotStarted(_))), "{run:?}");
    assert_eq!(f.exec(&id, "echo again").await.out.trim(), "again");
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_with_a_terminal() {
    let f = Fixture::with_busybox("exectty").await;
    f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "sleep 1000")).await;
    let spec = ExecSpec { cmd: words(&["sh"]), tty: true, stdin: true, ..ExecSpec::default() };
    let mut session = f.runtime().exec(&id, spec).await.expect("exec");
    assert!(session.stderr.is_none());
    session.resize(33, 101).await.expect("resize");
    let mut stdin = session.stdin.take().expect("in");
    let mut stdout = session.stdout.take().expect("out");
    stdin.write_all(b"tty; stty size; echo $TERM\n").await.expect("write");
    let seen = read_until(&mut stdout, "xterm").await;
    assert!(seen.contains("/dev/pts/0") && seen.contains("33 101"), "{seen}");
    stdin.write_all(b"exit 6\n").await.expect("write");
    assert_eq!(session.wait().await.expect("wait"), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn attach_to_streams() {
    let f = Fixture::with_busybox("attach").await;
    f.sandbox("p").await;
    let mut spec = f.spec("c", "while read l; do echo got $l; echo err $l >&2; done; echo end");
    (spec.stdin, spec.stdin_once) = (true, true);
    let log = spec.log_path.clone();
    let id = f.start("p", spec).await;
    let mut session = f.runtime().attach(&id, true).await.expect("attach");
    let mut stdin = session.stdin.take().expect("stdin");
    let mut out = session.stdout.take().expect("out");
    let mut err = session.stderr.take().expect("err");
    stdin.write_all(b"one\n").await.expect("write");
    assert_eq!(read_until(&mut out, "\n").await, "got one\n");
    assert_eq!(read_until(&mut err, "\n").await, "err one\n");
    let second = f.runtime().attach(&id, false).await.expect("attach again");
    drop(second);
    drop(stdin);
    assert_eq!(read_until(&mut out, "end").await, "end\n");
    assert_eq!(session.wait().await.expect("wait"), 0);
    let mut rest = String::new();
    out.read_to_string(&mut rest).await.expect("the end");
    let text = log_text(&log);
    assert!(text.contains("got one\n") && text.contains("err one\n") && text.contains("end\n"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_with_a_terminal() {
    let f = Fixture::with_busybox("tty").await;
    f.sandbox("p").await;
    let mut spec = f.spec("c", "tty; ls -l /dev/console | cut -c1; read l; stty size; echo got $l; exit 2");
    (spec.tty, spec.stdin) = (true, true);
    let log = spec.log_path.clone();
    let id = f.start("p", spec).await;
    wait_for(|| log_text(&log).contains("/dev/pts/0")).await;
    let mut session = f.runtime().attach(&id, true).await.expect("attach");
    session.resize(20, 70).await.expect("resize");
    let mut out = session.stdout.take().expect("out");
    session.stdin.as_mut().expect("in").write_all(b"hi\n").await.expect("write");
    let seen = read_until(&mut out, "got hi").await;
    assert!(seen.contains("20 70"), "{seen}");
    assert_eq!(session.wait().await.expect("wait"), 2);
    assert!(log_text(&log).contains("\nc\n"), "the console is a device");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_output_is_complete() {
    let f = Fixture::with_busybox("bulk").await;
    let (id, output) = attach_to_numbers(&f, 200_000).await;
    assert_eq!(count_lines(output).await, 200_000);
    let log = f.wait_for_exit(&id).await.log_path;
    assert_eq!(log_text(&log).lines().count(), 200_000);
}

/// Attaches to a container that then prints the numbers up to `last`.
async fn attach_to_numbers(f: &Fixture, last: u32) -> (String, handle::Reader) {
    f.sandbox("p").await;
    let id = f.start("p", ContainerSpec { stdin: true, ..f.spec("c", &format!("read l; seq {last}")) }).await;
    let mut session = f.runtime().attach(&id, true).await.expect("attach");
    session.stdin.as_mut().expect("in").write_all(b"\n").await.expect("write");
    (id, session.stdout.take().expect("out"))
}

async fn count_lines(mut reader: handle::Reader) -> usize {
    let mut text = String::new();
    reader.read_to_string(&mut text).await.expect("read");
    text.lines().count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "ci: the client reads nothing for 12 s"]
async fn a_client_that_reads_nothing_holds_the_container_and_loses_nothing() {
    let f = Fixture::with_busybox("stalled-client").await;
    let (id, output) = attach_to_numbers(&f, 200_000).await;
    assert!(tokio::time::timeout(Duration::from_secs(12), f.wait_for_exit(&id)).await.is_err());
    assert_eq!(count_lines(output).await, 200_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_output_can_be_read_after_the_pod_is_removed() {
    let f = Fixture::with_busybox("late-client").await;
    // More than a pipe holds, and less than stops the container.
    let (id, output) = attach_to_numbers(&f, 40_000).await;
    f.wait_for_exit(&id).await;
    f.runtime().remove_sandbox("p").await.expect("remove");
    assert_eq!(count_lines(output).await, 40_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_output_of_a_command_can_be_read_after_its_exit() {
    let f = Fixture::with_busybox("late-exec").await;
    f.sandbox("p").await;
    let id = f.start("p", f.spec("c", "sleep 1000")).await;
    let spec = ExecSpec { cmd: words(&["seq", "1000"]), ..ExecSpec::default() };
    let mut session = f.runtime().exec(&id, spec).await.expect("exec");
    let output = session.stdout.take().expect("out");
    assert_eq!(session.wait().await.expect("wait"), 0);
    // By the end of another command, the shim would have read the output.
    f.exec(&id, "true").await;
    assert_eq!(count_lines(output).await, 1000);
}
