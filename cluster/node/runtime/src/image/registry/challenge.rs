//! Parses authentication challenges of registries: the `WWW-Authenticate` header.

/// One challenge, for example `Bearer realm="...",service="..."`.
pub struct Challenge {
    /// Lower case.
    pub scheme: String,
    parameters: Vec<(String, String)>,
}

impl Challenge {
    /// Parses the value of a header, as far as it is valid.
    pub fn parse(header: &str) -> Challenge {
        let (scheme, mut rest) = header.trim().split_once([' ', '\t', ',']).unwrap_or((header.trim(), ""));
        let mut parameters = Vec::new();
        while let Some((key, after)) = rest.split_once('=') {
            let key = key.trim_matches([' ', '\t', ',']).to_ascii_lowercase();
            let Some((value, after)) = value(after.trim_start()) else { break };
            parameters.push((key, value));
            rest = after;
        }
        Challenge { scheme: scheme.to_ascii_lowercase(), parameters }
    }

    /// Returns the last parameter with a name in lower case.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.parameters.iter().rfind(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }
}

/// Returns a value and the text after it; `None` if a quoted string is not terminated.
fn value(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, after) = text.split_once(',').unwrap_or((text, ""));
        return Some((value.trim().to_owned(), after));
    };
    let mut value = String::new();
    let mut letters = quoted.chars();
    loop {
        match letters.next()? {
            '"' => return Some((value, letters.as_str())),
            '\\' => value.push(letters.next()?),
            letter => value.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_read() {
        let header =
            r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io",scope="a:b,c""#;
        let challenge = Challenge::parse(header);
        assert_eq!(challenge.scheme, "bearer");
        let expected = [
            ("realm", "https://auth.docker.io/token"),
            ("service", "registry.docker.io"),
            ("scope", "a:b,c"),
        ];
        for (key, value) in expected {
            assert_eq!(challenge.get(key), Some(value));
        }
        for (header, realm) in [
            ("Basic realm=x", Some("x")),
            (r#"Basic realm="\"x\/""#, Some("\"x/")),
            ("Basic realm=\"x", None),
        ] {
            let challenge = Challenge::parse(header);
            assert_eq!((challenge.scheme.as_str(), challenge.get("realm")), ("basic", realm));
        }
    }
}
