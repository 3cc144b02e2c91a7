//! The variables of nginx that URLs in annotations may contain.

/// Values of the variables for one request.
#[derive(Default)]
pub struct Variables<'a> {
    pub scheme: &'a str,
    /// Without the port.
    pub host: &'a str,
    /// As the client sent it.
    pub authority: &'a str,
    /// Path and query.
    pub target: &'a str,
}

impl Variables<'_> {
    /// Replaces the variables of a template; fails at an unknown one.
    pub fn expand(&self, template: &str) -> Result<String, String> {
        let mut parts = template.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
            match &part[..end] {
                "scheme" => text.push_str(self.scheme),
                "host" => text.push_str(self.host),
                "http_host" => text.push_str(self.authority),
                "request_uri" => text.push_str(self.target),
                "escaped_request_uri" => text.extend(form_urlencoded::byte_serialize(self.target.as_bytes())),
                other => return Err(format!("the variable ${other} is not supported")),
            }
            text.push_str(&part[end..]);
        }
        Ok(text)
    }
}
