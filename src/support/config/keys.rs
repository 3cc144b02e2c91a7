//! Keys of the configuration files, derived from the definitions of the flags.

use base::config_file;
use clap::{Arg, Args, Command};
use serde::de::DeserializeOwned;

/// Sections of the agent's file. Keys outside of them are at the top level.
pub const SECTIONS: [&str; 6] = ["", "images", "network", "bgp", "machine", "logs"];

/// The key for one flag.
pub struct Key {
    /// Empty at the top level.
    pub section: &'static str,
    pub name: String,
    pub flag: Arg,
}

impl Key {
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
pub fn all<T: Args + DeserializeOwned>() -> Vec<Key> {
    let options = T::augment_args(Command::new("options"));
    let key = |flag: &Arg| {
        let name = camel_case(flag.get_id().as_str());
        let section = SECTIONS.into_iter().find(|section| accepts::<T>(section, &name))?;
        Some(Key { section, name, flag: flag.clone() })
    };
    options.get_arguments().filter_map(key).collect()
}

fn camel_case(name: &str) -> String {
    let mut words = name.split(['_', '-']);
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| name + &word[..1].to_uppercase() + &word[1..])
}

/// Returns whether the file has this key. The value is invalid for some keys, which is another error.
fn accepts<T: DeserializeOwned>(section: &str, key: &str) -> bool {
    let text = if section.is_empty() { format!("{key}: 1\n") } else { format!("{section}:\n  {key}: 1\n") };
    config_file::read::<T>(&text).err().is_none_or(|error| !error.to_string().contains("unknown field"))
}
