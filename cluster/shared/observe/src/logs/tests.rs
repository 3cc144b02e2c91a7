use std::fmt::Write;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;

use super::archive::{self, Directory};
use super::retention::{Retention, retain};
use super::*;

/// A node with the pods `web` and `db` in the namespace `shop`, and `web` in `other`.
struct Node {
    logs: NodeLogs,
    _dir: tempfile::TempDir,
}

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(1_700_002_800 + second).unwrap()
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pods = [("1", "web"), ("2", "db"), ("3", "web")];
        let pods = pods.map(|(uid, app)| (uid.to_owned(), Labels::from([("app".into(), app.into())]))).into();
        let node = Self { logs: NodeLogs { node: "n".into(), base: dir.path().into(), pods }, _dir: dir };
        node.write("shop_web_1/main/0.log.1", &[(1, "start"), (3, "error: one")]);
        node.write("shop_web_1/main/0.log", &[(5, "z"), (5, "z"), (5, "a")]);
        node.write("shop_db_2/sql/0.log", &[(2, "no error"), (4, "")]);
        node.write("other_web_3/main/1.log", &[(3601, "late")]);
        node.write("other_foreign_9/main/0.log", &[(7, "of another agent")]);
        node
    }

    fn write(&self, path: &str, lines: &[(i64, &str)]) -> PathBuf {
        let path = self.logs.base.join(path);
        let mut text = String::new();
        lines
            .iter()
            .for_each(|(second, line)| writeln!(text, "{:.9} stdout F {line}", time(*second)).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    fn search(&self, parameters: &str) -> String {
        texts(self.logs.search(&query(parameters)))
    }
}

fn query(parameters: &str) -> Query {
    let parsed = Query::parse(parameters.split('&').filter_map(|pair| pair.split_once('='))).unwrap();
    let encoded: Vec<(String, String)> =
        form_urlencoded::parse(parsed.encode().as_bytes()).into_owned().collect();
    Query::parse(encoded.iter().map(|(name, value)| (name.as_str(), value.as_str()))).unwrap()
}

fn texts(results: Newest) -> String {
    let text = |line: &str| match serde_json::from_str(line).unwrap() {
        Line::Entry(entry) => entry.text,
        Line::Warning { warning } => warning,
    };
    String::from_utf8(results.into_lines(true)).unwrap().lines().map(text).collect::<Vec<_>>().join("|")
}

const SEARCHES: [(&str, &str); 12] = [
    ("", "late|a|z|z||error: one|no error|start"),
    ("limit=3", "late|a|z"),
    ("namespace=shop&pod=db", "|no error"),
    ("container=sql&pattern=^$", ""),
    ("labelSelector=app=web&pattern=t", "late|start"),
    ("pattern=error", "error: one|no error"),
    ("pattern=^error", "error: one"),
    ("pattern=error$", "no error"),
    ("pattern=stdout|2023|start\\s", ""),
    ("pattern=(?i)ONE|(?s)start.*late", "error: one"),
    ("since=2023-11-14T23:00:02Z&until=2023-11-14T23:00:03Z", "error: one"),
    ("node=other", ""),
];

#[test]
fn a_search_returns_the_newest_matching_lines() {
    let node = Node::new();
    std::os::unix::fs::symlink(
        "../../other_foreign_9/main/0.log",
        node.logs.base.join("shop_db_2/sql/1.log"),
    )
    .unwrap();
    fs::write(
        node.logs.base.join("shop_db_2/sql/2.log"),
        format!("no record\n{:.9} stdout F unfinished", time(9)),
    )
    .unwrap();
    for (parameters, expected) in SEARCHES {
        assert_eq!(node.search(parameters), expected, "{parameters}");
    }
}

#[test]
fn invalid_parameters_are_named() {
    for (name, value) in
        [("pattern", "("), ("since", "1h"), ("limit", "0"), ("labelSelector", "a b"), ("grep", "x")]
    {
        let error = Query::parse([(name, value)]).unwrap_err();
        assert!(error.contains(name), "{error}");
    }
}

#[test]
fn lines_keep_their_order_across_blocks() {
    let node = Node::new();
    // 2 MB, in groups of the same time that are larger than the first block.
    let numbers: Vec<String> = (0..40_000).map(|number| format!("line {number}")).collect();
    let lines: Vec<(i64, &str)> =
        numbers.iter().zip(0..).map(|(text, n)| (10 + n / 3000, text.as_str())).collect();
    node.write("shop_db_2/big/0.log", &lines);
    let expected: Vec<&str> =
        numbers.iter().rev().map(String::as_str).filter(|text| text.ends_with('7')).collect();
    assert_eq!(node.search("container=big&limit=5000&pattern=7$"), expected.join("|"));
    assert_eq!(node.search("container=big&limit=2"), "line 39999|line 39998");
    assert_eq!(node.search("container=big&pattern= (3|20000|39999)$"), "line 39999|line 20000|line 3");
}

#[test]
fn a_line_of_several_records_is_searched_whole() {
    let node = Node::new();
    let write = |records: &[String]| {
        let lines =
            records.iter().zip(10..).map(|(record, second)| format!("{:.9} {record}\n", time(second)));
        fs::write(node.logs.base.join("shop_db_2/sql/0.log"), lines.collect::<String>()).unwrap();
    };
    let records = [
        "stdout P a NEE",
        "stderr P other ",
        "stdout P DLE ",
        "stderr F stream",
        "stdout F ERR",
        "stdout P open",
    ];
    write(&records.map(str::to_owned));
    for (parameters, expected) in [
        ("", "open|a NEEDLE ERR|other stream"),
        ("pattern=NEEDLE", "a NEEDLE ERR"),
        ("pattern=^a.*ERR$", "a NEEDLE ERR"),
        ("pattern=^ERR", ""),
        ("since=2023-11-14T23:00:13Z", "open|a NEEDLE ERR"),
    ] {
        assert_eq!(node.search(&format!("pod=db&{parameters}")), expected, "{parameters}");
    }
    let complex = node.search("pod=db&pattern=NEEDLE|^ERR|x{5000}");
    assert!(complex.starts_with("lines of more than 16 KiB") && complex.ends_with("|ERR"), "{complex}");
    assert_eq!(node.search(r"pod=db&pattern=(?i)^\w+ \w+ (err|warn).{0,80}$"), "a NEEDLE ERR");

    // 3 MB, so that blocks would begin within lines.
    let middle = format!("stdout P {}", "x".repeat(16 << 10));
    let line = |records: usize| {
        let mut line = vec![middle.clone(); records];
        line[0] = "stdout P begin".to_owned();
        line[records - 1] = "stdout F end".to_owned();
        line
    };
    write(&vec![line(8); 31].concat());
    let whole = format!("begin{}end", "x".repeat(6 * (16 << 10)));
    assert!(node.search("pod=db") == vec![whole; 31].join("|"));
    write(&line(9));
    assert_eq!(node.search("pod=db&pattern=^(begin|end)$"), "end|begin");
}

/// A server would drop the rest of the node's response.
#[test]
fn no_line_of_a_response_exceeds_the_limit_of_servers() {
    let node = Node::new();
    for (byte, records) in [(b'x', 8), (b'"', 4), (0xff, 3), (1, 2)] {
        let mut log = Vec::new();
        for tag in std::iter::repeat_n('P', records - 1).chain(['F']) {
            log.extend(
                format!("{:.9} stdout {tag} ", time(10)).bytes().chain([byte; 16 << 10]).chain(*b"\n"),
            );
        }
        fs::write(node.logs.base.join("shop_db_2/sql/0.log"), log).unwrap();
        let response = String::from_utf8(node.logs.search(&query("pod=db")).into_lines(true)).unwrap();
        let sizes: Vec<usize> = response.lines().map(str::len).collect();
        assert!(sizes.len() == records && sizes.iter().all(|size| *size < 128 << 10), "{byte}: {sizes:?}");
    }
}

/// As progress bars write it. Followers and the archive read the newest block again and again.
#[test]
fn output_without_newlines_is_read_in_small_blocks() {
    let text = "x".repeat(16 << 10);
    let records: String = (0..1100).map(|second| format!("{:.9} stdout P {text}\n", time(second))).collect();
    let mut file = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut file, records.as_bytes()).unwrap();
    let mut sizes = Vec::new();
    files::read_backwards(&file, |block| {
        sizes.push(block.len());
        std::ops::ControlFlow::Continue(())
    })
    .unwrap();
    assert!(sizes.iter().all(|size| *size <= 1 << 20), "{sizes:?}");
    assert_eq!(sizes.iter().sum::<usize>(), records.len());
}

#[test]
fn control_characters_count_with_their_size_in_a_response() {
    let node = Node::new();
    let text = "\x01".repeat(16 << 10);
    node.write("shop_db_2/big/0.log", &Vec::from_iter((10..210).map(|second| (second, text.as_str()))));
    let response = node.logs.search(&query("container=big")).into_lines(true);
    assert!((7 << 20..9 << 20).contains(&response.len()), "{}", response.len());
}

#[test]
fn logs_of_removed_pods_are_found_until_a_limit_is_reached() {
    let mut node = Node::new();
    let base = node.logs.base.clone();
    let now = SystemTime::now();
    for (path, age) in [("0.log.1", 100), ("0.log", 50)] {
        let file = fs::File::open(base.join("shop_web_1/main").join(path)).unwrap();
        file.set_modified(now - Duration::from_secs(age)).unwrap();
    }
    for (uid, dir) in [("1", "shop_web_1"), ("2", "shop_db_2")] {
        retain(&base, &base.join(dir), node.logs.pods.remove(uid).as_ref(), |_| true).unwrap();
    }
    let enforce = |max_bytes, seconds| {
        Retention { max_bytes, max_age: Duration::from_secs(seconds) }.enforce(&base, now).unwrap()
    };
    enforce(1 << 20, 200);
    assert_eq!(node.search("namespace=shop&labelSelector=app=web"), "a|z|z|error: one|start");
    enforce(1 << 20, 70);
    assert_eq!(node.search("namespace=shop"), "a|z|z||no error");
    enforce(16 << 10, 70);
    assert_eq!(node.search("namespace=shop"), "|no error");
    enforce(0, 70);
    assert_eq!(fs::read_dir(base.join(".retained")).unwrap().count(), 0);
}

#[tokio::test]
async fn the_archive_has_each_line_once() {
    let node = Node::new();
    let dir = tempfile::tempdir().unwrap();
    let archive = Directory(dir.path().into());
    let copy =
        async |since, now| archive::copy(&archive, node.logs.clone(), time(since), time(now)).await.unwrap();
    assert_eq!(copy(0, 3).await, time(3));
    // As after a crash before the progress was recorded. The copy ends with the hour.
    assert_eq!(copy(0, 9000).await, time(3600));
    assert_eq!(copy(3600, 7000).await, time(7000));
    let search = async |parameters: &str, start: Newest| {
        let mut query = query(parameters);
        query.until = query.until.or(Some(time(9000)));
        texts(archive::search(&archive, &query, start).await)
    };
    for (parameters, expected) in SEARCHES {
        assert_eq!(search(parameters, Newest::new(query(parameters).limit)).await, expected, "{parameters}");
        assert_eq!(search(parameters, node.logs.search(&query(parameters))).await, expected, "{parameters}");
    }
    // A second merge finds nothing to do.
    for _ in 0..2 {
        merge::merge(&archive, "n", time(3700)).await.unwrap();
        assert_eq!(fs::read_dir(dir.path().join("2023-11-14T23")).unwrap().count(), 1);
    }
    for (parameters, expected) in SEARCHES {
        assert_eq!(search(parameters, Newest::new(query(parameters).limit)).await, expected, "{parameters}");
    }
    fs::write(dir.path().join("2023-11-14T23/1700002803000_0_n.zst"), "damaged").unwrap();
    merge::merge(&archive, "n", time(3800)).await.unwrap();
    let found = search("pod=db", Newest::new(9)).await;
    assert!(
        found.contains("incomplete at 2023-11-14T23/1700002803000_0_n.zst") && found.ends_with("|no error"),
        "{found}"
    );
    let unmounted = Directory(dir.path().join("missing"));
    assert!(archive::copy(&unmounted, node.logs.clone(), time(0), time(9)).await.is_err());
}
