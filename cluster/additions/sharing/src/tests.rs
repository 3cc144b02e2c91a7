use api::json::{Value, json};
use api::schema::{Schema, Type};

use super::*;

const LITERALS: &str = "exec: {name:?}: executable file not found\n{kind} {name:?} not found\n{} probe failed: {output}\nReadiness\n\
    exit code {code}\npassword\nthe password of {user}\nhook failed\npod manager\nRunning";

fn filter() -> Filter {
    let mut filter = Filter::new(LITERALS);
    filter
        .learn(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "web"}}));
    filter
}

#[test]
fn texts_show_only_messages_and_names() {
    let filter = filter();
    for (text, expected) in [
        (r#"exec: "mysql -phunter2": executable file not found"#, "[hidden] executable file not found"),
        (r#"secret "web" not found"#, r#"secret "web" not found"#),
        ("Readiness probe failed: postgres://web:hunter2@10.0.0.1/shop", "Readiness probe failed: [hidden]"),
        ("Readiness probe failed: password", "Readiness probe failed: [hidden]"),
        ("Readiness probe failed: 123456", "Readiness probe failed: [hidden]"),
        ("Readiness probe failed: !#&*^ пароль web\u{202e}", "Readiness probe failed: [hidden]"),
        ("shop/web: exit code 137 at 10.0.0.1:80", "shop/web: exit code 137 [hidden] 10.0.0.1:80"),
        (
            "No space left on device (os error 28)\n\nweb-hunter2 123",
            "No space left on device (os error 28)\n\n[hidden]",
        ),
        ("secret", "[hidden]"),
    ] {
        assert_eq!(filter.text(text), expected);
    }
}

#[test]
fn the_output_of_programs_keeps_its_structure() {
    let filter = filter();
    let head = "2027-01-02T03:04:05+00:00 m1 trireme[7]: 2027-01-02T03:04:05.1Z  WARN ";
    for (line, expected) in [
        (
            r#"task{name="pod manager"}: hook failed pod=a/b error=login name=hunter2"#,
            r#"task{name="pod manager"}: hook failed pod=a/b error=[hidden]"#,
        ),
        ("hook failed pin=123456 name=hunter2", "hook failed [hidden]"),
        ("hook failed for psql name=hunter2", "hook failed [hidden]"),
        (
            r#"{"message":"hook failed","pin":123456,"pod":"a/b"}"#,
            r#"{"message":"hook failed","pin":"[hidden]","pod":"a/b"}"#,
        ),
    ] {
        assert_eq!(filter.log(&format!("{head}{line}")), format!("{head}{expected}\n"));
    }
    let task = "pod manager: Running since 2027-01-02T03:04:05Z, starts: 1, last warning: ";
    assert_eq!(
        filter.tasks(&format!("{task}\"hook failed hunter2\"")),
        format!("{task}\"hook failed [hidden]\n")
    );
    assert_eq!(filter.table("Running  web   hunter2\n"), "Running  web   [hidden]\n");
    assert_eq!(filter.metrics(r#"a{b="web",c="x \"y"} 1"#), "a{b=\"web\",c=\"[hidden]\"} 1\n");
    assert_eq!(
        filter.quoted(r#"drop comment "hunter2" "shop/web""#),
        "drop comment \"[hidden]\" \"shop/web\"\n"
    );
}

#[test]
fn nothing_of_a_termination_message_is_shown() {
    let state = json!({"terminated": {"message": "web at 203.0.113.77"}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "status": {"containerStatuses": [{"state": state}]}});
    assert_eq!(
        filter().object(&pod)["status"]["containerStatuses"][0]["state"]["terminated"]["message"],
        HIDDEN
    );
}

#[test]
fn names_and_images_have_no_credentials() {
    for text in [
        "https://jane:hunter2@host",
        "https://hunter2@host",
        "host/?key=hunter2",
        "jane:hunter2@host/a",
        "a b",
    ] {
        assert_eq!([name(text), image(text)], [HIDDEN; 2], "{text}");
    }
    assert_eq!(image("host:5000/a/b:V1@sha256:00"), "host:5000/a/b:V1@sha256:00");
    assert_eq!(name("admin@cluster"), "admin@cluster");
}

/// Returns a value that has every field of a schema. `marker` gets the name of a field with text.
fn filled(schema: &Schema, key: &str, depth: usize, marker: fn(&str) -> &'static str) -> Value {
    let child = |schema: &Schema, key: &str| filled(schema, key, depth + 1, marker);
    match (schema.item(), &schema.additional) {
        _ if depth > 14 || schema.name.ends_with("JSONSchemaProps") => json!({"free marker": "free marker"}),
        (Some(item), _) => json!([child(item, key)]),
        (_, Some(values)) => json!({"key": child(values.get(), ""), "free marker": child(values.get(), "")}),
        _ if schema.kind == Type::Object && !schema.properties.is_empty() => schema
            .properties
            .iter()
            .map(|field| (&*field.name, child(field.link.get(), &field.name)))
            .collect(),
        _ if matches!(schema.kind, Type::String | Type::Bytes) => marker(key).into(),
        _ => "free marker".into(),
    }
}

/// A marker that could be a name goes into all fields but those that, by their own name, identify something.
#[test]
fn a_marker_in_every_field_of_every_kind_is_not_shown() {
    let marker = |field: &str| {
        let ends = "name names namespace uid id ip ips cidr cidrs except address addresses key kind group version revision identity \
            image reference finalizers serviceaccount architecture operatingsystem";
        if ends.split(' ').any(|end| field.to_lowercase().ends_with(end)) { "free marker" } else { "marker" }
    };
    let mut filter = filter();
    for resource in kinds::ResourceSet::builtin().iter() {
        let schema =
            api::schema::builtin(&resource.group, &resource.version, &resource.kind).expect("a schema");
        for kind in [resource.kind.as_str(), "Custom"] {
            let mut object = filled(&schema, "", 0, marker);
            (object["apiVersion"], object["kind"]) = (resource.api_version().into(), kind.into());
            filter.learn(&object);
            let shown = filter.object(&object).to_string();
            let found = shown.find("marker").map(|at| &shown[at.saturating_sub(200)..at]);
            assert!(found.is_none() && shown.contains(kind), "{kind} shows the marker after {found:?}");
        }
    }
    assert_eq!(filter.text("marker"), HIDDEN);
}
