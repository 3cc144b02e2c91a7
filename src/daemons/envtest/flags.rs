//! Command lines of Go programs: `--name=value`, `--name value`, `--name` and `-v=N`.

use anyhow::{Result, anyhow, bail};

/// Names and values of the flags that are not handled yet, in their order.
pub(super) struct Flags(pub Vec<(String, String)>);

impl Flags {
    pub(super) fn from_command_line() -> Result<Self> {
        let text = |argument: std::ffi::OsString| {
            argument.into_string().map_err(|bad| anyhow!("{bad:?} is not UTF-8"))
        };
        Self::parse(std::env::args_os().skip(1).map(text).collect::<Result<_>>()?)
    }

    /// Parses the arguments. A flag without a value is `true`.
    pub(super) fn parse(arguments: Vec<String>) -> Result<Self> {
        // envtest's templates expand to empty arguments.
        let mut arguments = arguments.into_iter().filter(|argument| !argument.is_empty()).peekable();
        let mut flags = Vec::new();
        while let Some(argument) = arguments.next() {
            let Some(flag) = argument.strip_prefix("--").or(argument.strip_prefix('-')) else {
                bail!("unexpected argument {argument:?}: write options as --NAME=VALUE");
            };
            let level = flag.strip_prefix('v').filter(|level| level.parse::<u32>().is_ok());
            flags.push(match flag.split_once('=').or(level.map(|level| ("v", level))) {
                Some((name, value)) => (name.to_owned(), value.to_owned()),
                None => {
                    let value = arguments.next_if(|next| next == "-" || !next.starts_with('-'));
                    (flag.to_owned(), value.unwrap_or("true".to_owned()))
                }
            });
        }
        Ok(Self(flags))
    }

    /// Removes a flag, and returns all its values.
    pub(super) fn take_all(&mut self, name: &str) -> Vec<String> {
        self.0.extract_if(.., |(other, _)| other == name).map(|(_, value)| value).collect()
    }

    /// Removes a flag, and returns its last value.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.take_all(name).pop().filter(|value| !value.is_empty())
    }

    /// Removes a flag, and returns the comma-separated items of all its values.
    pub(super) fn take_list(&mut self, name: &str) -> Vec<String> {
        let items = self.take_all(name).join(",");
        items.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Removes a flag, and parses its last value.
    pub(super) fn take_parsed<T: std::str::FromStr<Err: std::fmt::Display>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>> {
        let parse =
            |value: String| value.parse().map_err(|error| anyhow!("invalid --{name}={value}: {error}"));
        self.take(name).map(parse).transpose()
    }

    /// Prints the help or the version if a flag asks for it. Returns whether it did.
    pub(super) fn print_information(&mut self, help: &str, version: &str) -> bool {
        let is_help = self.take("help").or(self.take("h")).is_some();
        let text = if is_help { Some(help) } else { self.take("version").map(|_| version) };
        text.inspect(|text| println!("{text}")).is_some()
    }
}
