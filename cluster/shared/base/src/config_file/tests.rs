//! Tables of files as people save and type them.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Sample {
    listen_port: u16,
    is_open: bool,
    schedule: String,
    passwords: Vec<String>,
    parts: BTreeMap<String, Part>,
}

#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(deny_unknown_fields, default)]
struct Part {
    size: u8,
}

const CLEAN: &str = "# Büro\nlistenPort: 80\nisOpen: true\nschedule: \"off\"\npasswords: [\"012\", b]\nparts: {a: {size: 0}}\n";

#[test]
fn every_encoding_and_line_ending_gives_the_same_text() {
    for ending in ["\n", "\r\n", "\r"] {
        let plain = CLEAN.replace('\n', ending);
        let marked = format!("\u{feff}{plain}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        for bytes in
            [plain.into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), marked.into_bytes()]
        {
            assert_eq!(to_text(&bytes), CLEAN, "{bytes:?}");
        }
    }
}

#[test]
fn invalid_bytes_are_replaced() {
    let text = to_text(b"\xef\xbb\xbf# B\xfcro\rschedule: \xc3\xbc\xfc # \x90\xdd\r\n");
    assert_eq!(read::<Sample>(&text).unwrap().schedule, "ü\u{fffd}");
}

#[test]
fn utf16_without_a_byte_order_mark_is_an_error() {
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let bytes = Vec::from_iter(CLEAN.encode_utf16().flat_map(unit));
        read::<Sample>(&to_text(bytes)).unwrap_err();
    }
}

#[test]
fn other_spellings_give_the_result_of_the_clean_file() {
    let clean: Sample = read(CLEAN).unwrap();
    assert_eq!((clean.listen_port, &clean.passwords[0][..], clean.parts.len()), (80, "012", 1));
    for (from, to) in [
        ("listenPort", "listen-port"),
        ("listenPort", "LISTEN_PORT"),
        ("\"off\"", "\"off\"# never"),
        ("b]", "b]# two"),
        ("[\"012\", b]", "[\n\t\"012\",\n\tb\n]"),
        ("true\n", "true\u{85}"),
        ("true\n", "true\u{2028}"),
        ("80", "\"80\""),
        ("true", "on"),
        ("true", "\"Yes\""),
        ("\"off\"", "off"),
        ("[\"012\", b]", "012, b"),
        ("[\"012\", b]", "\"012,b\""),
        ("{a: {size: 0}}", "\n  a:"),
        ("{a: {size: 0}}", "\n  a:\n    size:"),
        ("{a: {size: 0}}", "{a: {<<: &base {size: 3}, size: 0}}"),
        ("# Büro", "---\n# only a comment\n---"),
        ("0}}\n", "0}}\n---\n"),
        ("0}}\n", "0}}\n...\n"),
    ] {
        assert_eq!(read::<Sample>(&CLEAN.replace(from, to)).as_ref(), Ok(&clean), "{to}");
    }
    assert_eq!(read::<Sample>("passwords: a b").unwrap().passwords, ["a b"]);
    assert_eq!(read::<Sample>("schedule: 'a\nb'").unwrap().schedule, "a b");
    assert!(read::<Sample>("parts:\n  a:\n\tsize: 1").is_err());
    assert_eq!(read::<Sample>("# nothing"), Ok(Sample::default()));
}

#[test]
fn values_without_a_type_are_read_as_kubernetes_does() {
    let value: Value = read("a: &x [off, 'off', 0x10, -2, 1.5, 1.2.3, inf, ~]\nb: *x").unwrap();
    assert_eq!(value["a"], json!([false, "off", 16, -2, 1.5, "1.2.3", "inf", null]));
    assert_eq!(value["a"], value["b"]);
}

#[test]
fn errors_name_line_and_key_but_no_value() {
    for (text, expected) in [
        ("isOpen: true\nlistenPort: hunter2", "line 2: listenPort: must be a whole number"),
        ("listenPort: 70000", "line 1: listenPort: must be a whole number (u16)"),
        ("isOpen: hunter2", "line 1: isOpen: must be true or false"),
        (
            "passwords: [hunter2]\nlistenProt: 1",
            "line 2: unknown field `listenProt`: did you mean `listenPort`?",
        ),
        ("parts:\n  a:\n    size: [hunter2]", "line 3: parts.a.size: must be a whole number"),
        ("passwords:\n- a\n- [hunter2]", "line 3: passwords[1]: must be a string"),
        ("passwords: CN=hunter2,O=b", "line 1: passwords: must be a list, and its commas are ambiguous"),
        ("schedule: a\nschedule: hunter2", "line 2: duplicate key `schedule`"),
        ("isOpen: on\nis-open: off", "line 1: duplicate field `isOpen`"),
        ("schedule: a\n---\nschedule: hunter2", "line 3: a second document"),
        ("schedule:hunter2", "line 1: must have keys"),
        ("passwords: [hunter2\nlistenPort: 1", "line "),
        ("schedule: *hunter2", "line 1"),
        ("schedule:\u{a0}hunter2\nisOpen: true", "line 1: it has a no-break space"),
    ] {
        let why = read::<Sample>(text).unwrap_err().to_string();
        assert!(why.starts_with(expected) && !why.contains("hunter2"), "{text}: {why}");
    }
}

#[test]
fn aliases_and_nesting_are_limited() {
    let doubling: String = (1..40).map(|n| format!("k{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
    assert!(parse(&format!("k0: &a0 x\n{doubling}")).unwrap_err().reason.contains("more than 250000 values"));
    assert!(parse(&"- ".repeat(100)).unwrap_err().reason.contains("nested"));
}

#[test]
fn manifests_are_split_into_documents() {
    assert_eq!(
        documents("\n{\n\"a\": 1}\n{\"b\": 2} {}\n"),
        [(2, "{\n\"a\": 1}\n"), (4, "{\"b\": 2} "), (4, "{}\n")]
    );
    assert_eq!(documents("{a: 1}\n--- # none\n---\nb: 2\n---\n...\n"), [(1, "{a: 1}\n"), (3, "---\nb: 2\n")]);
    assert_eq!(
        ["a.YAML", "a.Json", "a.yaml.txt", "yaml"].map(has_manifest_ending),
        [true, true, false, false]
    );
}
