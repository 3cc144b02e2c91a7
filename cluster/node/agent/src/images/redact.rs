//! Redacts secrets from the output of credential provider plugins.

/// Longest excerpt of a program's error output, in characters.
const MAX_CHARS: usize = 300;
/// Longer words are likely keys or tokens, unless they are paths.
const MAX_WORD: usize = 20;
/// Shorter strings are not secrets, and replacing them would make the text unreadable.
const MIN_SECRET: usize = 4;

/// The end of a program's standard error, without `secrets` and words that look like secrets.
pub fn error_output<'a>(stderr: &[u8], secrets: impl Iterator<Item = &'a str>) -> String {
    let mut text = String::from_utf8_lossy(stderr).into_owned();
    for secret in secrets.filter(|secret| secret.len() >= MIN_SECRET) {
        text = text.replace(secret, "***");
    }
    let is_harmless = |word: &&str| word.len() <= MAX_WORD || word.starts_with('/');
    let words = text.split_whitespace().map(|word| Some(word).filter(is_harmless).unwrap_or("***"));
    let text = words.collect::<Vec<_>>().join(" ");
    let start = text.char_indices().rev().nth(MAX_CHARS - 1).map_or(0, |(at, _)| at);
    text[start..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_output_contains_no_secrets() {
        let stderr = b"+ login ada p4ss\nTOKEN=eyJhbGciOiJFUzI1NiJ9.e30.c2ln\nEnv=mine: /usr/lib/long/enough/helper: no luck\n";
        let text = error_output(stderr, ["mine", "", "to", "p4ss", ""].into_iter());
        assert_eq!(text, "+ login ada *** *** Env=***: /usr/lib/long/enough/helper: no luck");
        let long = error_output("ä ".repeat(1000).as_bytes(), std::iter::empty());
        assert_eq!(long.chars().count(), MAX_CHARS);
    }
}
