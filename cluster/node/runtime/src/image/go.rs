//! Reads JSON and base64 as Go's standard library does. Images, registries and pull secrets are made for those readers.

use base::go_json::{self, Rules};
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::{Deserialize, DeserializeOwned, Deserializer};

/// Parses the first JSON value of the bytes.
pub fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, serde_json::Error> {
    go_json::read(bytes, Rules::Decoder)
}

/// Reads an optional field that is a string in Go, not a pointer: a later `null` does not remove it.
pub(super) fn string<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    String::deserialize(deserializer).map(Some)
}

/// Decodes the `auth` of a Docker configuration into user name and password. It may have line breaks, and lack its padding.
pub fn user_and_password(auth: &str) -> Option<(String, String)> {
    let settings = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let engine = GeneralPurpose::new(&base64::alphabet::STANDARD, settings);
    let pair = String::from_utf8(engine.decode(auth.trim().replace(['\r', '\n'], "")).ok()?).ok()?;
    let (user, password) = pair.split_once(':')?;
    Some((user.to_owned(), password.trim_end_matches('\0').to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_may_have_line_breaks_and_lack_padding() {
        for text in ["dTpwOnc=", "dTpwOnc", "dTpw\r\nOnc=\n", "dTpwOnd="] {
            assert_eq!(user_and_password(text), Some(("u".into(), "p:w".into())), "{text}");
        }
        assert_eq!(user_and_password("dXNlcg=="), None);
    }
}
