//! Query string parsing with Kubernetes semantics: the first value of a key wins, and booleans are lenient.

use hanse_api::status::{ApiResult, bad_request};

/// Maximum number of parameters per request.
const MAX_PARAMETERS: usize = 256;

/// The decoded query parameters of a request, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the part of a URL after `?`.
    ///
    /// # Errors
    ///
    /// Returns the reason if an escape is malformed.
    pub fn parse(text: &str) -> ApiResult<Self> {
        let mut parameters = Vec::new();
        for pair in text.split('&').filter(|p| !p.is_empty()) {
            if parameters.len() == MAX_PARAMETERS {
                return Err(bad_request(format!("more than {MAX_PARAMETERS} query parameters")));
            }
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters.push((decode(key, true)?, decode(value, true)?));
        }
        Ok(Self(parameters))
    }

    /// Returns all keys with their values.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns the first value of `key`.
    pub fn first(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// Returns the first value of `key`, unless it is empty.
    pub fn non_empty(&self, key: &str) -> Option<&str> {
        self.first(key).filter(|v| !v.is_empty())
    }

    /// Returns all values of `key`.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// Returns true if `key` is present, unless its value is `0` or `false` (case-insensitive).
    pub fn flag(&self, key: &str) -> bool {
        self.optional_flag(key).unwrap_or(false)
    }

    /// Like `flag`, but returns `None` if `key` is absent.
    pub(crate) fn optional_flag(&self, key: &str) -> Option<bool> {
        self.first(key).map(|v| v != "0" && !v.eq_ignore_ascii_case("false"))
    }
}

/// Percent-decodes `text` into UTF-8; `+` is a space in queries only.
///
/// # Errors
///
/// Returns the reason if an escape is malformed or the result is not UTF-8.
pub fn decode(text: &str, plus_is_space: bool) -> ApiResult<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        match byte {
            b'%' => {
                let digit = |b: Option<u8>| b.and_then(|b| char::from(b).to_digit(16));
                let (Some(high), Some(low)) = (digit(rest.next()), digit(rest.next())) else {
                    return Err(bad_request(format!("invalid percent encoding in {text:?}")));
                };
                bytes.push(u8::try_from(high * 16 + low).unwrap_or(0));
            }
            b'+' if plus_is_space => bytes.push(b' '),
            other => bytes.push(other),
        }
    }
    String::from_utf8(bytes).map_err(|_| bad_request(format!("{text:?} is not UTF-8 when decoded")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_value_wins_and_booleans_are_lenient() {
        let query = Query::parse("watch&limit=5&limit=6&a=b%20c+d&x=false&y=0&z=FALSE&t=1&e=").unwrap();
        assert!(query.flag("watch") && query.flag("t") && query.flag("e"));
        assert!(!query.flag("x") && !query.flag("y") && !query.flag("z") && !query.flag("absent"));
        assert_eq!(query.first("limit"), Some("5"));
        assert_eq!(query.all("limit").collect::<Vec<_>>(), ["5", "6"]);
        assert_eq!(query.first("a"), Some("b c d"));
        assert_eq!(query.non_empty("e"), None);
        assert_eq!(query.optional_flag("absent"), None);
    }

    #[test]
    fn invalid_encoding_and_too_many_parameters_are_rejected() {
        for bad in ["a=%", "a=%2", "a=%zz", "a=%ff"] {
            assert!(Query::parse(bad).is_err(), "{bad}");
        }
        assert!(Query::parse(&"a=1&".repeat(MAX_PARAMETERS + 1)).is_err());
    }
}
