//! Links in responses of proxied servers: absolute paths are moved under the proxy's path, so that browsers find them.

use std::io::Read;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flate2::read::GzDecoder;
use futures::{StreamExt, stream};
use html5gum::emitters::default::{DefaultEmitter, StartTag, Token};
use html5gum::{HtmlString, Span, Tokenizer};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION};
use http_body_util::BodyExt;
use registry::request::offload;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::reply::{ApiBody, BoxError, Reply};

/// Larger pages are passed on unchanged.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// Pages that take longer are passed on unchanged.
const MAX_PAGE_TIME: Duration = Duration::from_secs(10);
/// Pages that are kept in memory at the same time; further ones are passed on unchanged.
static PAGES: Semaphore = Semaphore::const_new(32);

/// Attributes with URLs, by element.
const URL_ATTRIBUTES: [(&str, &[&str]); 26] = [
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("track", &["src"]),
    ("video", &["poster", "src"]),
];

/// Location of a proxied server.
#[derive(Clone, Debug)]
pub(super) struct Proxied {
    /// Path of the proxy, without a trailing slash.
    pub prefix: String,
    /// Host and port of the server.
    pub authority: String,
}

impl Proxied {
    /// Returns the URL under the proxy's path; none if it remains as it is: a relative URL, or one of another server.
    fn rewrite(&self, url: &str) -> Option<String> {
        let (host, path) = split_host(url);
        let is_own = host.is_none_or(|host| host == self.authority);
        if !is_own || !path.starts_with('/') {
            return None;
        }
        match path.starts_with(&self.prefix) {
            true => Some(path.to_owned()),
            false => Some(format!("{}{path}", self.prefix)),
        }
    }

    /// Rewrites the `Location` header, or the links of an HTML page.
    pub(super) async fn rewrite_reply(&self, mut reply: Reply) -> Reply {
        let location = header(&reply, &LOCATION);
        if !location.is_empty() {
            if let Some(to) = self.rewrite(location).and_then(|to| HeaderValue::from_str(&to).ok()) {
                reply.headers_mut().insert(LOCATION, to);
            }
            return reply;
        }
        let media_type = header(&reply, &CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
        let encoding = header(&reply, &CONTENT_ENCODING);
        if !media_type.eq_ignore_ascii_case("text/html") || !matches!(encoding, "" | "identity" | "gzip") {
            return reply;
        }
        let Ok(_permit) = PAGES.try_acquire() else { return reply };
        let is_compressed = encoding == "gzip";
        let (parts, body) = reply.into_parts();
        let (page, rest) = match read_page(body).await {
            Ok(read) => read,
            Err(error) => {
                return Reply::from_parts(parts, ApiBody::stream(stream::once(async { Err(error) })));
            }
        };
        let rewritten = match rest {
            None => offload::run(page.len(), || self.rewrite_page(&page, is_compressed)),
            Some(_) => None,
        };
        let Some(rewritten) = rewritten else {
            tracing::debug!(bytes = page.len(), "links of a proxied page are not rewritten");
            let rest = rest.unwrap_or_else(ApiBody::empty).into_data_stream();
            return Reply::from_parts(parts, ApiBody::stream(stream::once(async { Ok(page) }).chain(rest)));
        };
        let mut reply = Reply::from_parts(parts, ApiBody::full(rewritten));
        reply.headers_mut().remove(CONTENT_LENGTH);
        reply.headers_mut().remove(CONTENT_ENCODING);
        reply
    }

    /// Returns the page with rewritten links; none if it cannot be decompressed within the size limit.
    fn rewrite_page(&self, page: &[u8], is_compressed: bool) -> Option<Vec<u8>> {
        if !is_compressed {
            return Some(self.rewrite_links(page));
        }
        let mut plain = Vec::new();
        GzDecoder::new(page).take(MAX_PAGE_BYTES as u64 + 1).read_to_end(&mut plain).ok()?;
        (plain.len() <= MAX_PAGE_BYTES).then(|| self.rewrite_links(&plain))
    }

    /// Everything except start tags with changed links remains as it is.
    fn rewrite_links(&self, page: &[u8]) -> Vec<u8> {
        let mut emitter = DefaultEmitter::<usize>::new_with_span();
        // The content of scripts and styles is not HTML.
        emitter.naively_switch_states(true);
        let mut written = Vec::with_capacity(page.len() + page.len() / 8);
        let mut copied = 0;
        for token in Tokenizer::new_with_emitter(page, emitter) {
            let Ok(Token::StartTag(mut tag)) = token else { continue };
            if self.rewrite_tag(&mut tag) {
                let Span { start, end } = tag.span;
                written.extend_from_slice(&page[copied..start]);
                write_tag(&tag, &mut written);
                copied = end;
            }
        }
        written.extend_from_slice(&page[copied..]);
        written
    }

    /// Returns whether the tag has changed.
    fn rewrite_tag(&self, tag: &mut StartTag<usize>) -> bool {
        let urls = URL_ATTRIBUTES.iter().find(|(element, _)| element.as_bytes() == &**tag.name);
        let mut changed = false;
        for name in urls.map_or(&[][..], |(_, names)| names) {
            let Some(value) = tag.attributes.get_mut(name.as_bytes()) else { continue };
            if let Some(to) = std::str::from_utf8(value).ok().and_then(|url| self.rewrite(url)) {
                value.value = HtmlString(to.into_bytes());
                changed = true;
            }
        }
        changed
    }
}

fn header<'r>(reply: &'r Reply, name: &HeaderName) -> &'r str {
    reply.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn write_tag(tag: &StartTag<usize>, written: &mut Vec<u8>) {
    written.push(b'<');
    written.extend_from_slice(&tag.name);
    for (name, value) in &tag.attributes {
        written.push(b' ');
        written.extend_from_slice(name);
        written.extend_from_slice(b"=\"");
        for byte in value.iter() {
            match byte {
                b'&' => written.extend_from_slice(b"&amp;"),
                b'"' => written.extend_from_slice(b"&#34;"),
                byte => written.push(*byte),
            }
        }
        written.push(b'"');
    }
    written.extend_from_slice(if tag.self_closing { b"/>" } else { b">" });
}

/// Splits `[[SCHEME:]//HOST]PATH` into host and path, with everything that follows.
fn split_host(url: &str) -> (Option<&str>, &str) {
    let scheme = url.find("://").filter(|end| !url[..*end].contains(['/', '?', '#']));
    let after = match scheme {
        Some(end) => &url[end + 3..],
        None => match url.strip_prefix("//") {
            Some(after) => after,
            None => return (None, url),
        },
    };
    let (host, path) = after.split_at(after.find(['/', '?', '#']).unwrap_or(after.len()));
    (Some(host), path)
}

/// Reads a page. Returns the rest of the body if the page is too large or takes too long.
async fn read_page(mut body: ApiBody) -> Result<(Bytes, Option<ApiBody>), BoxError> {
    let mut page = BytesMut::new();
    let end = Instant::now() + MAX_PAGE_TIME;
    while page.len() <= MAX_PAGE_BYTES {
        match tokio::time::timeout_at(end, body.frame()).await {
            Ok(Some(frame)) => page.extend_from_slice(&frame?.into_data().unwrap_or_default()),
            Ok(None) => return Ok((page.freeze(), None)),
            Err(_) => break,
        }
    }
    Ok((page.freeze(), Some(body)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn proxied() -> Proxied {
        Proxied {
            prefix: "/api/v1/namespaces/a/pods/b/proxy".to_owned(),
            authority: "10.0.0.1:80".to_owned(),
        }
    }

    #[test]
    fn urls_of_the_proxied_server_are_rewritten() {
        let table = [
            ("/x?y=/z#f", Some("/api/v1/namespaces/a/pods/b/proxy/x?y=/z#f")),
            ("/", Some("/api/v1/namespaces/a/pods/b/proxy/")),
            ("http://10.0.0.1:80/x", Some("/api/v1/namespaces/a/pods/b/proxy/x")),
            ("//10.0.0.1:80/x", Some("/api/v1/namespaces/a/pods/b/proxy/x")),
            ("/api/v1/namespaces/a/pods/b/proxy/x", Some("/api/v1/namespaces/a/pods/b/proxy/x")),
            ("x/y", None),
            ("?next=http://a/b", None),
            ("#top", None),
            ("mailto:a@example.com", None),
            ("https://example.com/x", None),
            ("//example.com/x", None),
            ("http://10.0.0.1:80", None),
        ];
        for (url, expected) in table {
            assert_eq!(proxied().rewrite(url).as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn only_links_of_a_page_change() {
        let p = "/api/v1/namespaces/a/pods/b/proxy";
        let table = [
            ("<a href=\"/x\">test</a>", format!("<a href=\"{p}/x\">test</a>")),
            ("<A HREF=/x?a&amp;b=\"c\" id=1>é", format!("<a href=\"{p}/x?a&amp;b=&#34;c&#34;\" id=\"1\">é")),
            ("<img alt='/x' src='/y'/>", format!("<img alt=\"/x\" src=\"{p}/y\"/>")),
            ("<!-- <a href='/x'> --><p  title=/x >", "<!-- <a href='/x'> --><p  title=/x >".to_owned()),
            ("<script>'<a href=\"/x\">'</script>", "<script>'<a href=\"/x\">'</script>".to_owned()),
            ("<a  href='x'>&nbsp;<", "<a  href='x'>&nbsp;<".to_owned()),
        ];
        for (page, expected) in table {
            let rewritten = proxied().rewrite_links(page.as_bytes());
            assert_eq!(String::from_utf8(rewritten).unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn compressed_pages_are_rewritten_and_other_responses_are_not() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(b"<a href=/x>").unwrap();
        let compressed = gzip.finish().unwrap();
        let p = "/api/v1/namespaces/a/pods/b/proxy";
        let table = [
            ("text/html; charset=utf-8", "gzip", &compressed[..], format!("<a href=\"{p}/x\">").into_bytes()),
            ("text/html", "br", b"<a href=/x>", b"<a href=/x>".to_vec()),
            ("text/plain", "", b"<a href=/x>", b"<a href=/x>".to_vec()),
        ];
        for (media_type, encoding, body, expected) in table {
            let mut reply = Reply::new(ApiBody::full(body.to_vec()));
            reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
            if !encoding.is_empty() {
                reply.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static(encoding));
            }
            let reply = proxied().rewrite_reply(reply).await;
            assert_eq!(reply.into_body().collect().await.unwrap().to_bytes(), expected, "{media_type}");
        }
    }
}
