//! URLs of services.

use std::borrow::Cow;

use http::Uri;

/// Returns `host:port`, with brackets for IPv6 addresses.
pub fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns host and port of an HTTPS URL. Errors do not repeat the URL.
pub fn host_and_port(uri: &Uri) -> Result<(&str, u16), &'static str> {
    if uri.scheme_str() != Some("https") {
        return Err("only https is allowed");
    }
    if uri.authority().is_some_and(|a| a.as_str().contains('@')) {
        return Err("a user name and password in the URL are not supported");
    }
    let host = uri.host().filter(|host| !host.is_empty()).ok_or("no host")?;
    Ok((host.trim_matches(['[', ']']), uri.port_u16().unwrap_or(443)))
}

/// Returns a URL for errors and logs: a password is replaced (as in Go), also in an invalid URL.
pub fn redact_password(url: &str) -> Cow<'_, str> {
    let begin = url.find("//").map_or(0, |at| at + 2);
    let end = url[begin..].find(['/', '?', '#']).map_or(url.len(), |at| begin + at);
    // An unencoded password may contain any of these characters: then the last `@` ends it.
    let end = if url[begin..end].contains('@') { end } else { url.len() };
    let Some(at) = url[begin..end].rfind('@') else { return Cow::Borrowed(url) };
    match url[begin..begin + at].find(':') {
        Some(colon) => Cow::Owned(format!("{}:xxxxx{}", &url[..begin + colon], &url[begin + at..])),
        None => Cow::Borrowed(url),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_in_urls_are_redacted() {
        for (url, expected) in [
            ("https://a.b/c?d=e", "https://a.b/c?d=e"),
            ("https://u@a.b/c", "https://u@a.b/c"),
            ("https://u:pw@a.b:1/c@d", "https://u:xxxxx@a.b:1/c@d"),
            ("https://u:p@w@a.b", "https://u:xxxxx@a.b"),
            ("https://u:p/w@a.b", "https://u:xxxxx@a.b"),
            ("u:pw@a.b", "u:xxxxx@a.b"),
            ("", ""),
        ] {
            assert_eq!(redact_password(url), expected);
        }
    }

    #[test]
    fn only_https_urls_without_credentials_are_accepted() {
        let read = |url: &'static str| {
            let uri: Uri = url.parse().unwrap();
            host_and_port(&uri).map(|(host, port)| (host.to_owned(), port))
        };
        assert_eq!(read("https://a.b/c"), Ok(("a.b".to_owned(), 443)));
        assert_eq!(read("https://[::1]:8443"), Ok(("::1".to_owned(), 8443)));
        assert_eq!(read("http://a"), Err("only https is allowed"));
        assert!(read("https://u:pw@a").unwrap_err().contains("password"));
    }
}
