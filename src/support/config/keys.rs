//! Keys of the configuration files, derived from the definitions of the flags.

use std::any::TypeId;
use std::path::PathBuf;

use base::{Secret, config_file};
use clap::{Arg, Args, Command};

/// Sections of the agent's file: each is the group of flags with that ID. Keys outside of them are at the top level.
pub const SECTIONS: [&str; 6] = ["", "images", "network", "bgp", "machine", "logs"];

/// The key for one flag.
pub struct Key {
    /// Empty at the top level.
    pub section: &'static str,
    pub name: String,
    pub flag: Arg,
}

/// Type of a key's value, or of each item of its list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    Boolean,
    Size,
    Integer,
    Number,
    Path,
    Text,
    /// Text with a syntax, such as an address or one of several names.
    Parsed,
}

impl Key {
    pub fn value_type(&self) -> ValueType {
        const INTEGERS: [TypeId; 6] = [
            TypeId::of::<u8>(),
            TypeId::of::<u16>(),
            TypeId::of::<u32>(),
            TypeId::of::<u64>(),
            TypeId::of::<usize>(),
            TypeId::of::<i64>(),
        ];
        match self.flag.get_value_parser().type_id() {
            _ if self.flag.get_value_names().is_some_and(|names| names == ["SIZE"]) => ValueType::Size,
            id if id == TypeId::of::<bool>() => ValueType::Boolean,
            id if INTEGERS.iter().any(|integer| id == *integer) => ValueType::Integer,
            id if id == TypeId::of::<f64>() => ValueType::Number,
            id if id == TypeId::of::<PathBuf>() => ValueType::Path,
            id if id == TypeId::of::<String>() || id == TypeId::of::<Secret>() => ValueType::Text,
            _ => ValueType::Parsed,
        }
    }

    /// Returns `SECTION.NAME`, or the name of a key at the top level.
    pub fn path(&self) -> String {
        if self.section.is_empty() { self.name.clone() } else { format!("{}.{}", self.section, self.name) }
    }

    /// Returns whether `written` is the key or its flag, in any spelling, singular or plural.
    pub fn is_named(&self, written: &str) -> bool {
        let flags = self.flag.get_long().into_iter().chain(self.flag.get_all_aliases().unwrap_or_default());
        let singular = |name: &str| name.strip_suffix('s').unwrap_or(name).to_owned();
        flags
            .chain([self.name.as_str()])
            .any(|name| config_file::is_same_key(&singular(name), &singular(written)))
    }
}

/// Returns the keys of the options `T`, in the order of their flags.
pub fn all<T: Args>() -> Vec<Key> {
    let options = T::augment_args(Command::new("options"));
    let key = |flag: &Arg| Key {
        section: section(&options, flag),
        name: camel_case(flag.get_id().as_str()),
        flag: flag.clone(),
    };
    options.get_arguments().map(key).collect()
}

fn section(options: &Command, flag: &Arg) -> &'static str {
    let group = options.get_groups().find(|group| group.get_args().any(|id| id == flag.get_id()));
    group.and_then(|group| SECTIONS.into_iter().find(|section| group.get_id() == section)).unwrap_or_default()
}

fn camel_case(name: &str) -> String {
    let mut words = name.split(['_', '-']);
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| name + &word[..1].to_uppercase() + &word[1..])
}
