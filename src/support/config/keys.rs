//! Keys of the configuration files, derived from the definitions of the flags.

use anyhow::{Result, bail};
use api::config_file;
use clap::{Arg, Args, Command};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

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

/// Moves top-level keys that are flags in camelCase to the section and name that the options have for them. Returns
/// whether it moved any.
pub fn normalize(file: &mut Map<String, Value>, keys: &[Key]) -> Result<bool> {
    let mut has_moved = false;
    for key in keys {
        let flags = key.flag.get_long().into_iter().chain(key.flag.get_all_aliases().unwrap_or_default());
        for name in flags.map(camel_case).filter(|name| !keys.iter().any(|other| other.path() == *name)) {
            let Some(value) = file.remove(&name) else { continue };
            let section = match key.section {
                "" => Some(&mut *file),
                section => file.entry(section).or_insert_with(|| Map::new().into()).as_object_mut(),
            };
            if section.is_none_or(|section| section.insert(key.name.clone(), value).is_some()) {
                bail!("{name} conflicts with {}: set only one of them", key.path());
            }
            has_moved = true;
        }
    }
    Ok(has_moved)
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
