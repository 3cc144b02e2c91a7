//! Values are compared with those of `serde_json`.

use super::{Value, json, parse_lazily};

const DOCUMENT: &str =
    r#"{"a":{"b":[{"c":1},[{"d":"}\"{"}],2.5],"e":{},"f/~":{"g":null}},"h":{ },"i":{"k":true,"j":-1}}"#;

fn pointers(value: &serde_json::Value, at: String, all: &mut Vec<String>) {
    for (key, member) in value.as_object().into_iter().flatten() {
        pointers(member, format!("{at}/{}", key.replace('~', "~0").replace('/', "~1")), all);
    }
    for (position, item) in value.as_array().into_iter().flatten().enumerate() {
        pointers(item, format!("{at}/{position}"), all);
    }
    all.push(at);
}

fn written(value: &Value) -> serde_json::Value {
    let mut out = Vec::new();
    crate::json::serialization::write(&mut out, value);
    serde_json::from_slice(&out).unwrap()
}

#[test]
fn changes_of_a_copy_have_the_usual_result_and_leave_the_original() {
    let reference = serde_json::from_str(DOCUMENT).unwrap();
    let mut all = Vec::new();
    pointers(&reference, String::new(), &mut all);
    all.extend(["a", "/a/b/01", "/a/b/+1", "/a/b/3", "/x/y"].map(str::to_owned));
    for (first, second) in all.iter().flat_map(|first| all.iter().map(move |second| (first, second))) {
        let original = parse_lazily(DOCUMENT.as_bytes()).unwrap();
        let mut copy = original.clone();
        let mut expected = reference.clone();
        let taken = copy.pointer_mut(first).map(Value::take);
        let expected_taken = expected.pointer_mut(first).map(serde_json::Value::take);
        if let (Some(slot), Some(expected)) = (copy.pointer_mut(second), expected.pointer_mut(second)) {
            (*slot, *expected) = (taken.into(), expected_taken.into());
        }
        let parsed = Value::from(expected.clone());
        assert_eq!((written(&copy), copy.depth()), (expected.clone(), parsed.depth()), "{first} {second}");
        assert_eq!(copy == original, expected == reference, "{first} {second}");
        assert_eq!((serde_json::to_string(&copy).unwrap(), &copy), (expected.to_string(), &parsed));
        assert_eq!(written(&original), reference);
    }
}

#[test]
fn only_changed_objects_lose_their_text() {
    let original = parse_lazily(DOCUMENT.as_bytes()).unwrap();
    let mut copy = original.clone();
    copy["a"]["b"][0]["c"] = 2.into();
    assert!(copy["i"].get_mut("absent").is_none() && copy["i"]["j"] == -1);
    let has_text = |at| copy.pointer(at).and_then(Value::as_object).unwrap().text().is_some();
    assert_eq!(
        ["/a", "/a/b/0", "/a/b/1/0", "/a/f~1~0", "/i"].map(has_text),
        [false, false, true, true, true]
    );
    assert!(original["h"].as_object().unwrap().is_empty() && original["h"] == json!({}));
}

#[test]
fn lazy_parsing_refuses_broken_and_too_deep_documents() {
    for end in 0..DOCUMENT.len() {
        assert_eq!(parse_lazily(&DOCUMENT.as_bytes()[..end]), None);
    }
    for depth in 126..130 {
        let text = r#"{"a":"#.repeat(depth) + "1" + &"}".repeat(depth);
        let expected = serde_json::from_str::<Value>(&text).ok();
        assert_eq!(parse_lazily(text.as_bytes()).map(|value| value.depth()), expected.map(|_| depth));
    }
}

#[test]
fn literals_have_the_syntax_of_serde_json() {
    let key = String::from("k");
    let shared = json!({"s": 1});
    macro_rules! both {
        ($($literal:tt)*) => { assert_eq!(json!($($literal)*).to_string(), serde_json::json!($($literal)*).to_string()) };
    }
    both!({"a": [null, -1, [], {}, key.len(), Some("x"), 0.5,], &key: {key.to_uppercase(): key}, "s": shared,});
    let literal = json!([shared]);
    assert!(literal[0].as_object().unwrap().is_shared_with(shared.as_object().unwrap()));
}

#[test]
fn only_an_equal_object_gets_the_text_of_the_stored_one() {
    for (number, is_equal) in [(1, true), (2, false)] {
        let stored = parse_lazily(br#"{"spec":{"a":{"b":1}}}"#).unwrap();
        let mut sent = json!({"a": {"b": number}});
        sent.share_if_equal(&stored["spec"], crate::json::serialization::to_vec);
        assert_eq!(sent.as_object().unwrap().text().is_some(), is_equal);
        assert_eq!(sent["a"]["b"].as_i64(), Some(number));
        sent["a"]["b"] = Value::Null;
        assert_eq!(stored["spec"]["a"]["b"].as_i64(), Some(1));
    }
}

#[test]
fn parts_that_are_parsed_at_once_keep_their_text_and_depth() {
    for part in [DOCUMENT, r#"{"a":[[{}]] }"#, r#" {"a":1}"#, "{}", "[{}]", "null"] {
        let object = parse_lazily(format!(r#"{{"spec":{part},"other":{part}}}"#).as_bytes()).unwrap();
        let [early, late] = ["spec", "other"].map(|name| (object[name].to_string(), object[name].depth()));
        assert_eq!(early, late);
        assert_eq!(object["spec"], crate::json::serialization::parse(part.as_bytes()).unwrap());
    }
}
