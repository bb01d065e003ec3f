//! Cookies for login attempts in progress. Each attempt has its own cookie, so concurrent logins in several tabs all
//! complete.

use crate::pkce::is_url_safe;
use crate::sealed::LoginAttempt;
use ::http::header::{COOKIE, HeaderMap, HeaderValue};
use hanse_api::Timestamp;
use hanse_auth::sealed::Sealed as _;
use std::cmp::Reverse;

/// Prefix of the cookie names. With `__Host-`, browsers accept the cookies only from this exact host.
const COOKIE_PREFIX: &str = "__Host-hanse-login-";
/// Number of characters of the OAuth `state` that form the rest of the cookie name.
const TAG_LEN: usize = 8;
/// Maximum number of concurrent attempts per browser. The oldest are dropped, because every request carries all cookies
/// and header size is limited.
const MAX_ATTEMPTS: usize = 4;

/// Returns the tag and value of each login cookie. HTTP/2 may send each cookie in a separate header.
fn login_cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let all = headers.get_all(COOKIE).iter().filter_map(|v| v.to_str().ok());
    all.flat_map(|v| v.split(';'))
        .filter_map(|pair| pair.trim().split_once('='))
        .filter_map(|(name, value)| Some((name.strip_prefix(COOKIE_PREFIX)?, value)))
}

fn tag(state: &str) -> Option<&str> {
    state.get(..TAG_LEN).filter(|tag| is_url_safe(tag))
}

fn removal_cookie(tag: &str) -> Option<HeaderValue> {
    let cookie = format!("{COOKIE_PREFIX}{tag}=; Path=/; Max-Age=0; Secure; HttpOnly; SameSite=Lax");
    HeaderValue::from_str(&cookie).ok()
}

/// Returns the sealed login attempt for `state`.
pub(crate) fn find<'a>(headers: &'a HeaderMap, state: &str) -> Option<&'a str> {
    let wanted = tag(state)?;
    login_cookies(headers)
        .find(|(tag, _)| *tag == wanted)
        .map(|(_, value)| value)
}

/// Returns the `Set-Cookie` value that removes the attempt for `state`.
pub(crate) fn remove_attempt(headers: &HeaderMap, state: &str) -> Option<HeaderValue> {
    find(headers, state)?;
    removal_cookie(tag(state)?)
}

/// Returns the `Set-Cookie` values that store a new attempt and remove surplus ones. `expiry_of` returns an attempt's
/// expiry time, or `None` if it is expired or invalid.
pub(crate) fn store_attempt(
    headers: &HeaderMap,
    state: &str,
    sealed: &str,
    expiry_of: impl Fn(&str) -> Option<Timestamp>,
) -> Option<Vec<HeaderValue>> {
    let max_age = LoginAttempt::TTL.as_secs();
    let tag = tag(state)?;
    // `SameSite=Lax` is required, because the provider redirects the browser here from its own site with a GET.
    let cookie = format!("{COOKIE_PREFIX}{tag}={sealed}; Path=/; Max-Age={max_age}; Secure; HttpOnly; SameSite=Lax");
    let mut all = vec![HeaderValue::from_str(&cookie).ok()?];

    // Of the other attempts, the valid ones that expire last are kept.
    let mut others: Vec<_> = login_cookies(headers)
        .map(|(tag, value)| (Reverse(expiry_of(value)), tag))
        .collect();
    others.sort_unstable();
    for (rank, (Reverse(expiry), tag)) in others.into_iter().enumerate() {
        let is_kept = rank + 1 < MAX_ATTEMPTS && expiry.is_some();
        if !is_kept
            && is_url_safe(tag)
            && let Some(removal) = removal_cookie(tag)
        {
            all.push(removal);
        }
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(cookies: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for cookie in cookies {
            headers.append(COOKIE, cookie.parse().unwrap());
        }
        headers
    }

    #[test]
    fn each_login_is_found_by_its_own_state() {
        let all = headers(&[
            "a=b; __Host-hanse-login-aaaaaaaa=one",
            "x__Host-hanse-login-cccccccc=no; __Host-hanse-login-bbbbbbbb=two",
        ]);
        assert_eq!(find(&all, "aaaaaaaa-rest"), Some("one"));
        assert_eq!(find(&all, "bbbbbbbb"), Some("two"));
        for none in ["", "aaaaaaa", "cccccccc", "aaaaaaa;", "é".repeat(8).as_str()] {
            assert!(
                find(&all, none).is_none() && remove_attempt(&all, none).is_none(),
                "{none}"
            );
        }
        let removal = remove_attempt(&all, "bbbbbbbb").unwrap();
        let removal = removal.to_str().unwrap();
        assert!(
            removal.starts_with("__Host-hanse-login-bbbbbbbb=; Path=/; Max-Age=0; Secure"),
            "{removal}"
        );
    }

    #[test]
    fn only_the_newest_attempts_are_kept() {
        let all: Vec<String> = (1..=5).map(|n| format!("__Host-hanse-login-aaaaaaa{n}={n}")).collect();
        let all = headers(&all.iter().map(String::as_str).collect::<Vec<_>>());
        // The second attempt has expired.
        let expiry_of = |value: &str| Some(Timestamp::from_millis(value.parse().unwrap())).filter(|_| value != "2");
        let set_cookies = store_attempt(&all, "bbbbbbbbrest", "new", expiry_of).unwrap();
        let set_cookies: Vec<&str> = set_cookies
            .iter()
            .map(|v| v.to_str().unwrap().split(';').next().unwrap())
            .collect();
        let removed = ["__Host-hanse-login-aaaaaaa1=", "__Host-hanse-login-aaaaaaa2="];
        assert_eq!(set_cookies[0], "__Host-hanse-login-bbbbbbbb=new");
        assert_eq!(set_cookies[1..], removed);
        assert!(store_attempt(&all, "short", "new", expiry_of).is_none());
    }
}
