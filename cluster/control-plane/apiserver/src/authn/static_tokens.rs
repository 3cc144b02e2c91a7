//! Bearer tokens of `--token-auth-file`: lines of `TOKEN,USER,UID,"GROUP,GROUP"`. The groups are optional.

use std::collections::HashMap;

use api::User;
use sha2::{Digest, Sha256};

/// Users by the hash of their token, so that the duration of a lookup reveals nothing about the tokens.
#[derive(Default)]
pub(super) struct StaticTokens(HashMap<[u8; 32], User>);

impl StaticTokens {
    /// Parses the file. Errors name the line, and never contain a token.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut users = HashMap::new();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            let fields = fields(line).ok_or(format!("line {number}: a quotation mark is not closed"))?;
            let (token, name, uid, groups) = match fields.as_slice() {
                [token, name, uid] => (token, name, uid, ""),
                [token, name, uid, groups] => (token, name, uid, groups.as_str()),
                _ => {
                    return Err(format!(
                        r#"line {number}: expected TOKEN,USER,UID or TOKEN,USER,UID,"GROUP,GROUP""#
                    ));
                }
            };
            if token.is_empty() || name.is_empty() {
                return Err(format!("line {number}: the token and the user must not be empty"));
            }
            let groups: Vec<&str> = groups.split(',').filter(|group| !group.is_empty()).collect();
            let user = User { uid: uid.clone(), ..User::new(name, &groups) };
            if users.insert(Sha256::digest(token).into(), user).is_some() {
                return Err(format!("line {number}: an earlier line has the same token"));
            }
        }
        Ok(Self(users))
    }

    pub(super) fn user(&self, token: &str) -> Option<&User> {
        if self.0.is_empty() { None } else { self.0.get(&<[u8; 32]>::from(Sha256::digest(token))) }
    }
}

/// Splits a line of CSV (RFC 4180). Returns `None` if it ends inside quotation marks.
fn fields(line: &str) -> Option<Vec<String>> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '"' if is_quoted && letters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            _ => field.push(letter),
        }
    }
    fields.push(field);
    (!is_quoted).then_some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_and_invalid_lines_are_named() {
        let tokens = StaticTokens::parse("one,jane,7,\"dev,ops\"\r\n\n\"t\"\"wo\",joe,\n").unwrap();
        assert_eq!(tokens.user("one"), Some(&User { uid: "7".into(), ..User::new("jane", &["dev", "ops"]) }));
        assert_eq!(tokens.user("t\"wo"), Some(&User::new("joe", &[])));
        assert_eq!(tokens.user("jane"), None);
        for line in ["secret,jane", "secret,jane,7,dev,ops", "secret,jane,7,\"dev", "secret,,7", "one,joe,8"]
        {
            let error = StaticTokens::parse(&format!("one,jane,7\n{line}")).err().unwrap();
            assert!(error.starts_with("line 2") && !error.contains("secret"), "{error}");
        }
    }
}
