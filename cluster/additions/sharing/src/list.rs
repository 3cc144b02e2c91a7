//! Reads `list.txt`, and checks the forms of values.

use std::collections::HashMap;
use std::sync::LazyLock;

use regex::Regex;

/// Origin of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    Object,
    Program,
}

/// The values of a field that are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// A name, address, version or number.
    Name,
    /// A reference to an image.
    Image,
    /// A string literal of the program, such as `Running`.
    Term,
    /// A known name. Other values get a placeholder that shows which of them are equal.
    Label,
    /// The parts that are messages of the program, or known names.
    Text,
    /// None. The keys of the map are shown.
    Key,
}

#[derive(Default)]
pub struct List {
    /// By source, parent and key. An empty parent stands for all.
    fields: HashMap<(Source, &'static str, &'static str), Form>,
    pub messages: Vec<&'static str>,
}

pub static LIST: LazyLock<List> = LazyLock::new(|| {
    let mut list = List::default();
    let mut section = None;
    for line in include_str!("list.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix('['), section) {
            (Some(heading), _) => section = heading.trim_end_matches(']').split_once(' ').map(parse_heading),
            (None, None) => list.messages.push(line),
            (None, Some((source, form))) => {
                let fields = line.split(' ').map(|field| field.split_once('.').unwrap_or(("", field)));
                list.fields.extend(fields.map(|(parent, key)| ((source, parent, key), form)));
            }
        }
    }
    list
});

fn parse_heading((source, form): (&str, &str)) -> (Source, Form) {
    let form = match form {
        "name" => Form::Name,
        "image" => Form::Image,
        "term" => Form::Term,
        "label" => Form::Label,
        "text" => Form::Text,
        "key" => Form::Key,
        _ => panic!("list.txt has the unknown form {form}"),
    };
    (if source == "object" { Source::Object } else { Source::Program }, form)
}

/// Returns the form of a listed field. The key `*` stands for the values of a map.
pub fn form(source: Source, parent: &str, key: &str) -> Option<Form> {
    let fields: &HashMap<(Source, &str, &str), Form> = &LIST.fields;
    fields.get(&(source, parent, key)).or_else(|| fields.get(&(source, "", key))).copied()
}

/// Returns whether a text is empty, or has the form of names, addresses or paths. It has no room for the user or query of a URL.
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/:[]+%*,@".contains(&byte);
    let has_login = text.split_once('@').is_some_and(|(user, _)| user.contains(':'));
    text.len() <= 320 && text.bytes().all(is_allowed) && !has_login
}

pub fn is_image(text: &str) -> bool {
    static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
        let path = "[a-z0-9._/-]+(:[A-Za-z0-9._-]+)?";
        Regex::new(&format!("^(([A-Za-z0-9.-]+(:[0-9]+)?/)?{path}(@sha(256|512):[0-9a-f]+)?)?$"))
            .expect("valid pattern")
    });
    REFERENCE.is_match(text)
}
