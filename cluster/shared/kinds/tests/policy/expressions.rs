use api::json::{Value, json};

use super::support::eval;

fn data() -> Value {
    json!({"object": {
        "metadata": {"name": "web", "labels": {"app": "web", "tier": "front"}},
        "spec": {"replicas": 3, "ratio": 0.5, "paused": false, "nothing": null, "containers": [
            {"name": "a", "image": "example.com/a:1"},
            {"name": "b", "image": "example.org/b:2"},
        ]},
    }, "oldObject": null})
}

#[test]
fn expressions_evaluate_to_the_values_of_cel() {
    let table = [
        ("object.spec.replicas > 1", json!(true)),
        ("object.spec.replicas + 1", json!(4)),
        ("object.spec.ratio < object.spec.replicas", json!(true)),
        ("object.spec.containers[1].name", json!("b")),
        ("object.spec['replicas']", json!(3)),
        ("object.metadata.labels['app'] + '-' + object.metadata.name", json!("web-web")),
        ("has(object.spec.replicas) && !has(object.spec.missing)", json!(true)),
        ("has(object.spec.nothing) && object.spec.nothing == null", json!(true)),
        ("oldObject == null", json!(true)),
        ("'app' in object.metadata.labels && !('x' in object.metadata.labels)", json!(true)),
        ("object.spec.containers.all(c, c.image.startsWith('example.'))", json!(true)),
        ("object.spec.containers.exists(c, c.missing == 1 || c.name == 'b')", json!(true)),
        ("object.spec.containers.exists_one(c, c.name == 'b')", json!(true)),
        ("object.spec.containers.map(c, c.name)", json!(["a", "b"])),
        ("object.spec.containers.map(c, c.name == 'b', c.image)", json!(["example.org/b:2"])),
        ("object.spec.containers.filter(c, c.name != 'a').size()", json!(1)),
        ("object.metadata.labels.map(k, k)", json!(["app", "tier"])),
        ("object.spec.?missing.orValue(7)", json!(7)),
        ("object.?spec.?replicas.orValue(7)", json!(3)),
        ("object.spec.?missing.?deeper.hasValue()", json!(false)),
        ("object.metadata.labels[?'app'].orValue('')", json!("web")),
        ("object.spec.?replicas.optMap(r, r * 2).orValue(0)", json!(6)),
        ("object.spec.?missing.optMap(r, r * 2).orValue(0)", json!(0)),
        ("cel.bind(n, object.spec.replicas, n * n)", json!(9)),
        ("[1, 2, 3].all(i, v, v == i + 1)", json!(true)),
        ("object.metadata.labels.exists(k, v, k == v + 'x' || v == 'front')", json!(true)),
        ("[3, 4].transformList(i, v, i + v)", json!([3, 5])),
        ("{'a': 1, 'b': 2}.transformMap(k, v, v > 1, v * 10)", json!({"b": 20})),
        ("[1, ?optional.none(), ?optional.of(2)]", json!([1, 2])),
        ("{?'a': optional.none(), 'b': 1}", json!({"b": 1})),
        ("'Grüße'.size()", json!(5)),
        ("'a-b'.matches('^[a-z]-[a-z]$')", json!(true)),
        ("'a-b'.matches('^[^([]+$') && !'a['.matches('^[^([]+$')", json!(true)),
        ("'x[y'.find('[[]y')", json!("[y")),
        ("type(1) == int && type('') != type(1)", json!(true)),
        ("quantity('1Gi').isGreaterThan(quantity('500Mi'))", json!(true)),
        ("quantity('500e-3') == quantity('0.5') && isQuantity('1E') && !isQuantity('1K')", json!(true)),
        ("quantity('50k').add(20).sub(quantity('1k')).asInteger()", json!(49020)),
        ("quantity('1e99').isInteger() || quantity('1500m').isInteger()", json!(false)),
        ("[quantity('-1').sign(), quantity('1Ki').compareTo(quantity('1k'))]", json!([-1, 1])),
        ("quantity('50.703k').asApproximateFloat()", json!(50703.0)),
        ("'%s-%d'.format(['a', 3])", json!("a-3")),
        ("['a', 'b'].join(',')", json!("a,b")),
        ("[3, 1, 2].sortBy(x, -x)", json!([3, 2, 1])),
        ("[{'n': 'b'}, {'n': 'a'}].sortBy(x, x.n)[0].n", json!("a")),
        ("[optional.of(1), optional.none()].unwrapOpt()", json!([1])),
        ("optional.unwrap([optional.none(), optional.of('a')])", json!(["a"])),
        ("ip('10.0.0.1').family()", json!(4)),
        ("sets.contains([1, 2], [2])", json!(true)),
        ("timestamp('2020-01-02T03:04:05Z').getFullYear()", json!(2020)),
        ("string(duration('90s'))", json!("1m30s")),
        ("int('7') + int(2.9)", json!(9)),
        ("jsonpatch.escapeKey('k8s.io/a~b')", json!("k8s.io~1a~0b")),
        ("false && object.missing", json!(false)),
        ("object.missing == 1 || true", json!(true)),
        ("object.spec.paused ? 'p' : 'r'", json!("r")),
    ];
    for (source, expected) in table {
        assert_eq!(eval(source, data()), Ok(expected), "{source}");
    }
}

#[test]
fn failure_messages() {
    let table = [
        ("object.spec.missing == 1", "no such key: missing"),
        ("object.spec.containers[2].name", "index out of bounds: 2"),
        ("object.spec.replicas.x", "no such overload"),
        ("object.spec.replicas > '1'", "no such overload"),
        ("1 / 0", "division by zero"),
        ("1 % 0", "modulus by zero"),
        ("9223372036854775807 + 1", "integer overflow"),
        ("'a' + 1", "no such overload"),
        ("object.spec.?missing.value()", "optional.none() dereference"),
        ("[1, 2].all(x, x.y)", "no such overload"),
        ("{'a': 1, 'a': 2}", "insert failed: key a already exists"),
        ("nothing", "no such attribute(s): nothing"),
        ("'%.1000000000f'.format([1.0])", "a precision of more than 1000 digits"),
    ];
    for (source, expected) in table {
        assert_eq!(eval(source, data()), Err(expected.to_owned()), "{source}");
    }
}

#[test]
fn expensive_expressions_are_stopped() {
    let digits = "[0,1,2,3,4,5,6,7,8,9]";
    let loops = (0..8).fold("true".to_owned(), |inner, i| format!("{digits}.all(x{i}, {inner})"));
    // Each binding doubles the size of the previous one.
    let doubled = |unit: &str| {
        (0..60).rev().fold(format!("v60 == {unit}"), |inner, i| {
            let before = if i == 0 { unit.to_owned() } else { format!("v{i}") };
            format!("cel.bind(v{}, {before} + {before}, {inner})", i + 1)
        })
    };
    let nested = (0..40).rev().fold("v40 == v40".to_owned(), |inner, i| {
        let before = if i == 0 { "[1]".to_owned() } else { format!("v{i}") };
        format!("cel.bind(v{}, [{before}, {before}], {inner})", i + 1)
    });
    let grown = [
        "lists.range(1000000000000).size() > 0",
        "cel.bind(s, lists.range(90000).map(i, 'x').join(''), s.replace('', s).size() > 0)",
        "cel.bind(s, lists.range(90000), s.map(i, 'x').join(s.map(i, 'y').join('')).size() > 0)",
        "lists.range(5000).distinct().size() > 0",
        "sets.intersects(lists.range(5000), lists.range(5000).map(i, -1 - i))",
    ];
    let more = [loops, doubled("'text'"), doubled("[1]"), nested];
    for source in grown.into_iter().map(str::to_owned).chain(more) {
        let stopped = eval(&source, data());
        let expected =
            ["operation cancelled: actual cost limit exceeded", "compilation failed: expression recursion"];
        let why = stopped.expect_err(&source);
        assert!(expected.iter().any(|text| why.starts_with(text)), "{why}: {source}");
    }
}

#[test]
fn unparsable_bodies_are_rejected() {
    let deep = format!("{}1{}", "(".repeat(200), ")".repeat(200));
    let long = "1+".repeat(60_000);
    for source in ["", "1 +", "object.", "'", "a b", "Object{", deep.as_str(), long.as_str()] {
        let refused = eval(source, data());
        assert!(refused.is_err_and(|why| why.starts_with("compilation failed: ")), "{source:.40}");
    }
}

/// Values of every type, including edge cases.
const ODD_VALUES: [&str; 27] = [
    "''",
    "'Grüße'",
    "'\\u0000'",
    "'-9223372036854775808'",
    "-9223372036854775808",
    "9223372036854775807",
    "0",
    "1u",
    "1e308",
    "[]",
    "[1, 'a', null]",
    "{}",
    "{'a': 1}",
    "null",
    "true",
    "b'\\xff'",
    "duration('2562047h')",
    "timestamp('9999-12-31T23:59:59Z')",
    "optional.none()",
    "optional.of('a')",
    "quantity('1Ei')",
    "ip('::1')",
    "cidr('::/0')",
    "semver('1.2.3')",
    "url('https://a/')",
    "type(1)",
    "format.dns1123Label()",
];

const METHODS: [&str; 44] = [
    "size",
    "charAt",
    "indexOf",
    "lastIndexOf",
    "substring",
    "split",
    "replace",
    "format",
    "find",
    "findAll",
    "join",
    "reverse",
    "trim",
    "slice",
    "flatten",
    "distinct",
    "sort",
    "sum",
    "min",
    "max",
    "isSorted",
    "first",
    "last",
    "add",
    "sub",
    "compareTo",
    "isGreaterThan",
    "validate",
    "matches",
    "contains",
    "containsIP",
    "containsCIDR",
    "masked",
    "prefixLength",
    "getHours",
    "getFullYear",
    "getMilliseconds",
    "value",
    "orValue",
    "or",
    "asInteger",
    "getPort",
    "major",
    "nothing",
];

const LIBRARY: [&str; 22] = [
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "bool",
    "duration",
    "timestamp",
    "quantity",
    "ip",
    "cidr",
    "url",
    "semver",
    "sets.contains",
    "lists.range",
    "strings.quote",
    "jsonpatch.escapeKey",
    "format.named",
    "size",
    "type",
    "min",
    "max",
];

/// Calls each method and function with edge cases of every type. Any result or error is accepted, but no panic.
#[test]
fn functions_do_not_panic() {
    let mut answered = 0_u32;
    let mut ask = |source: String| {
        // Either a value or an error is fine.
        match eval(&source, json!({})) {
            Ok(_) => answered += 1,
            Err(why) => assert!(!why.is_empty(), "{source}"),
        }
    };
    for value in ODD_VALUES {
        for function in LIBRARY {
            ask(format!("type({function}({value})) == int"));
        }
        for method in METHODS {
            ask(format!("type(({value}).{method}()) == int"));
            for arguments in ["9223372036854775807", value] {
                ask(format!("type(({value}).{method}({arguments})) == int"));
            }
        }
    }
    for operator in ["+", "-", "%", "<", "in"] {
        for (a, b) in ODD_VALUES.iter().flat_map(|a| ODD_VALUES.iter().step_by(5).map(move |b| (a, b))) {
            ask(format!("type(({a}) {operator} ({b})) == int"));
        }
    }
    assert!(answered > 200, "{answered}");
}

#[test]
fn patterns_from_objects_are_limited_and_charged_once() {
    let with = |source: &str, patterns: Vec<String>| eval(source, json!({"object": patterns}));
    let costly = vec![format!("(?i){}", r"[\S]".repeat(300))];
    for call in [
        "'a'.matches(object[0])",
        "matches('a', object[0])",
        "'a'.find(object[0])",
        "'a'.findAll(object[0], 1)",
    ] {
        assert!(with(call, costly.clone()).unwrap_err().contains("exceeds the limit of 8 classes"), "{call}");
    }
    let any = "object.exists(p, 'a'.matches(p))";
    assert_eq!(with(any, vec![r"\pL{20}".to_owned(); 1000]), Ok(json!(false)));
    let distinct = (0..1000).map(|n| format!(r"\pL{{20}}{n}")).collect();
    assert!(with(any, distinct).unwrap_err().contains("cost limit exceeded"));
    assert_eq!(
        with("'1 22 3'.findAll('[0-9]+', 2) + 'a'.findAll('a', -1)", vec![]),
        Ok(json!(["1", "22", "a"]))
    );
}
