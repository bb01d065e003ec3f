//! Query parameters of lists, watches and writes, and the `continue` token.

use crate::query::Query;
use crate::selector::Selector;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::status::{ApiResult, Cause, Status, bad_request};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;

/// Revision that a read requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadVersion {
    /// The latest revision (a linearizable read).
    Latest,
    /// Any revision.
    Any,
    /// This revision or a later one.
    AtLeast(i64),
    /// Exactly this revision.
    Exactly(i64),
}

/// Parameters of a list or watch.
#[derive(Clone, Debug)]
pub struct ListOptions {
    pub(crate) selector: Selector,
    pub(crate) version: ReadVersion,
    /// Maximum number of items in the response, or 0 for no limit.
    pub limit: i64,
    pub(crate) continue_token: Option<ContinueToken>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) bookmarks: bool,
    pub(crate) initial_events: Option<bool>,
}

/// Position at which a paginated list continues. Opaque to clients, with the same format as in Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContinueToken {
    v: String,
    rv: i64,
    start: String,
}

const TOKEN_VERSION: &str = "meta.k8s.io/v1";

impl ContinueToken {
    /// Creates the token that continues a list at `revision` after the given object.
    pub(crate) fn new(revision: i64, namespace: &str, name: &str) -> Self {
        Self {
            v: TOKEN_VERSION.into(),
            rv: revision,
            start: format!("{namespace}/{name}"),
        }
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::to_vec(self)
            .map(|bytes| URL_SAFE_NO_PAD.encode(bytes))
            .unwrap_or_default()
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let token: Self = serde_json::from_slice(&bytes).ok()?;
        let (namespace, name) = token.after();
        let is_valid_name = |text: &str| hanse_api::name::check_subdomain(text).is_ok();
        let is_valid = token.v == TOKEN_VERSION
            && token.rv > 0
            && is_valid_name(&name)
            && (namespace.is_empty() || is_valid_name(&namespace));
        is_valid.then_some(token)
    }

    /// Returns the revision of the list.
    pub(crate) fn revision(&self) -> i64 {
        self.rv
    }

    /// Returns the namespace and name of the last object returned.
    pub(crate) fn after(&self) -> (String, String) {
        let (namespace, name) = self.start.split_once('/').unwrap_or(("", &self.start));
        (namespace.to_owned(), name.to_owned())
    }
}

impl ListOptions {
    /// Parses the parameters of a list, or of a watch if `watch` is true.
    ///
    /// # Errors
    ///
    /// Returns an error that names the invalid parameter.
    pub fn read(query: &Query, watch: bool, selectable: &[&str]) -> ApiResult<Self> {
        let selector = Selector::parse(
            query.non_empty("labelSelector"),
            query.non_empty("fieldSelector"),
            selectable,
        )?;
        let continue_token = match query.non_empty("continue").filter(|_| !watch) {
            Some(text) => Some(ContinueToken::decode(text).ok_or_else(|| bad_request("continue key is not valid"))?),
            None => None,
        };
        let initial_events = query.optional_flag("sendInitialEvents");
        let version = parse_read_version(query, watch, continue_token.is_some(), initial_events)?;
        Ok(Self {
            selector,
            version,
            limit: parse_number(query, "limit")?.unwrap_or(0),
            continue_token,
            timeout: parse_number(query, "timeoutSeconds")?
                .filter(|s| *s > 0)
                .map(|s| Duration::from_secs(s.unsigned_abs())),
            bookmarks: query.flag("allowWatchBookmarks"),
            initial_events,
        })
    }
}

/// Parameters of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOptions {
    /// Process the request without persisting the change.
    pub dry_run: bool,
    pub(crate) validation: FieldValidation,
}

/// Maximum length of a field manager's name (as in Kubernetes).
pub(crate) const MAX_MANAGER_LEN: usize = 128;

impl WriteOptions {
    /// Parses and validates the write options for `verb`. As in Kubernetes, errors name the options kind and the field.
    /// Read verbs ignore these parameters.
    ///
    /// # Errors
    ///
    /// Returns an error that names the invalid parameter.
    pub fn read(query: &Query, verb: &str, is_apply: bool) -> ApiResult<Self> {
        let kind = match verb {
            "create" => "CreateOptions",
            "update" => "UpdateOptions",
            "patch" => "PatchOptions",
            "delete" | "deletecollection" => "DeleteOptions",
            _ => {
                return Ok(Self {
                    dry_run: false,
                    validation: FieldValidation::Ignore,
                });
            }
        };

        let mut errors = Vec::new();
        if kind != "DeleteOptions" {
            let manager = query.first("fieldManager").unwrap_or_default();
            if kind == "PatchOptions" {
                errors.extend(validate_patch_options(is_apply, manager, query.optional_flag("force")));
            }
            errors.extend(validate_manager(manager));
        }
        let dry_runs: Vec<&str> = query.all("dryRun").collect();
        errors.extend(validate_dry_run(&dry_runs));

        let given = query.first("fieldValidation").unwrap_or_default();
        let validation = FieldValidation::parse(given);
        if validation.is_none() && kind != "DeleteOptions" {
            let message = format!(r#"Unsupported value: {given:?}: supported values: "", "Ignore", "Strict", "Warn""#);
            errors.push(Cause::not_supported("fieldValidation", message));
        }

        if !errors.is_empty() {
            return Err(Box::new(Status::invalid("meta.k8s.io", kind, "", errors)));
        }
        Ok(Self {
            dry_run: !dry_runs.is_empty(),
            validation: validation.unwrap_or(FieldValidation::Warn),
        })
    }
}

fn validate_patch_options(is_apply: bool, manager: &str, force: Option<bool>) -> Option<Cause> {
    match (is_apply, force) {
        (true, _) if manager.is_empty() => Some(Cause::required(
            "fieldManager",
            "Required value: is required for apply patch",
        )),
        (false, Some(_)) => Some(Cause::forbidden(
            "force",
            "Forbidden: may not be specified for non-apply patch",
        )),
        _ => None,
    }
}

fn validate_manager(manager: &str) -> Vec<Cause> {
    let mut errors = Vec::new();
    if manager.len() > MAX_MANAGER_LEN {
        let message = format!("Too long: may not be more than {MAX_MANAGER_LEN} bytes");
        errors.push(Cause::too_long("fieldManager", message));
    } else if let Some((at, c)) = manager.char_indices().find(|(_, c)| c.is_control()) {
        let message = format!(
            "Invalid value: {manager:?}: invalid character U+{:04X} (at position {at})",
            u32::from(c)
        );
        errors.push(Cause::invalid("fieldManager", message));
    }
    errors
}

/// Returns an error if any `dryRun` value is not `All`.
pub(crate) fn validate_dry_run(given: &[&str]) -> Option<Cause> {
    let message = format!(r#"Unsupported value: {}: supported values: "All""#, json!(given));
    let is_invalid = given.iter().any(|value| *value != "All");
    is_invalid.then(|| Cause::not_supported("dryRun", message))
}

/// Returns the 422 error for a forbidden list parameter.
fn forbidden_option(field: &str, message: &str) -> Box<Status> {
    let error = Cause::forbidden(field, format!("Forbidden: {message}"));
    Box::new(Status::invalid("meta.k8s.io", "ListOptions", "", vec![error]))
}

fn parse_number(query: &Query, key: &str) -> ApiResult<Option<i64>> {
    let Some(text) = query.non_empty(key) else {
        return Ok(None);
    };
    text.parse()
        .ok()
        .filter(|n| *n >= 0)
        .map(Some)
        .ok_or_else(|| bad_request(format!("invalid {key} {text:?}: must be a non-negative integer")))
}

/// Parses a `resourceVersion`, which must be a canonical decimal number.
pub(crate) fn parse_resource_version(text: &str) -> Option<i64> {
    let is_canonical =
        text == "0" || (!text.starts_with('0') && !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()));
    if is_canonical { text.parse().ok() } else { None }
}

fn parse_read_version(query: &Query, watch: bool, continued: bool, initial: Option<bool>) -> ApiResult<ReadVersion> {
    let text = query.non_empty("resourceVersion");
    let revision = match text {
        Some(text) => {
            parse_resource_version(text).ok_or_else(|| bad_request(format!("invalid resource version {text:?}")))?
        }
        None => 0,
    };

    let version_match = query.non_empty("resourceVersionMatch");
    if !matches!(version_match, None | Some("Exact" | "NotOlderThan")) {
        return Err(forbidden_option(
            "resourceVersionMatch",
            "supported values are Exact and NotOlderThan",
        ));
    }

    if watch {
        check_watch_version_match(initial, version_match)?;
    } else {
        if initial.is_some() {
            return Err(forbidden_option(
                "sendInitialEvents",
                "sendInitialEvents is forbidden for list",
            ));
        }
        if version_match.is_some() && text.is_none() {
            return Err(forbidden_option(
                "resourceVersionMatch",
                "resourceVersionMatch is forbidden unless resourceVersion is provided",
            ));
        }
        if version_match.is_some() && continued {
            return Err(forbidden_option(
                "resourceVersionMatch",
                "resourceVersionMatch is forbidden when continue is provided",
            ));
        }
        if continued && revision > 0 {
            return Err(bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        if version_match == Some("Exact") && revision == 0 {
            return Err(forbidden_option(
                "resourceVersionMatch",
                "resourceVersionMatch \"Exact\" is forbidden for resourceVersion \"0\"",
            ));
        }
    }

    let paged = parse_number(query, "limit")?.is_some_and(|limit| limit > 0);
    Ok(match (text, revision) {
        (None, _) => ReadVersion::Latest,
        (Some(_), 0) => ReadVersion::Any,
        // A paginated list at a revision reads exactly that revision, unless `resourceVersionMatch` is set.
        (Some(_), n) if version_match == Some("Exact") || (version_match.is_none() && paged && !watch) => {
            ReadVersion::Exactly(n)
        }
        (Some(_), n) => ReadVersion::AtLeast(n),
    })
}

/// Treatment of unknown and duplicate fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldValidation {
    /// Ignore them.
    Ignore,
    /// Report them in `Warning` headers.
    Warn,
    /// Reject the request.
    Strict,
}

impl FieldValidation {
    /// Parses the value of `fieldValidation`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Warn" => Some(Self::Warn),
            "Ignore" => Some(Self::Ignore),
            "Strict" => Some(Self::Strict),
            _ => None,
        }
    }
}

/// Checks that a watch sets `resourceVersionMatch` if and only if it sets `sendInitialEvents`.
fn check_watch_version_match(initial: Option<bool>, version_match: Option<&str>) -> ApiResult<()> {
    let reason = match (initial, version_match) {
        (Some(_), Some("NotOlderThan")) | (None, None) => return Ok(()),
        (Some(_), _) => "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        (None, _) => "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
    };
    Err(forbidden_option("resourceVersionMatch", reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> ApiResult<ListOptions> {
        ListOptions::read(&Query::parse(text).unwrap(), false, &[])
    }

    fn watch(text: &str) -> ApiResult<ListOptions> {
        ListOptions::read(&Query::parse(text).unwrap(), true, &[])
    }

    #[test]
    fn list_resource_version_semantics() {
        let table = [
            ("", ReadVersion::Latest),
            ("resourceVersion=0", ReadVersion::Any),
            ("resourceVersion=0&limit=500", ReadVersion::Any),
            ("resourceVersion=7", ReadVersion::AtLeast(7)),
            ("resourceVersion=7&limit=5", ReadVersion::Exactly(7)),
            (
                "resourceVersion=7&limit=5&resourceVersionMatch=NotOlderThan",
                ReadVersion::AtLeast(7),
            ),
            ("resourceVersion=7&resourceVersionMatch=Exact", ReadVersion::Exactly(7)),
        ];
        for (text, want) in table {
            assert_eq!(list(text).unwrap().version, want, "{text}");
        }
        for (text, code) in [
            ("resourceVersion=abc", 400),
            ("resourceVersion=-1", 400),
            ("resourceVersion=01", 400),
            ("limit=x", 400),
            ("limit=-1", 400),
            ("continue=zzz", 400),
            ("resourceVersionMatch=Exact", 422),
            ("resourceVersion=0&resourceVersionMatch=Exact", 422),
            ("resourceVersion=1&resourceVersionMatch=Newer", 422),
            ("sendInitialEvents=true", 422),
            ("labelSelector=a%20b", 400),
            ("fieldSelector=spec.x%3D1", 400),
            ("resourceVersion=99999999999999999999", 400),
        ] {
            assert_eq!(list(text).unwrap_err().code, code, "{text}");
        }
    }

    #[test]
    fn watch_resource_version_semantics() {
        assert_eq!(watch("resourceVersion=7").unwrap().version, ReadVersion::AtLeast(7));
        let streamed =
            watch("sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true").unwrap();
        assert_eq!(
            (streamed.version, streamed.initial_events, streamed.bookmarks),
            (ReadVersion::Latest, Some(true), true)
        );
        assert_eq!(
            watch("timeoutSeconds=30").unwrap().timeout,
            Some(Duration::from_secs(30))
        );
        for bad in [
            "sendInitialEvents=true",
            "resourceVersionMatch=NotOlderThan",
            "sendInitialEvents=false&resourceVersionMatch=Exact&resourceVersion=1",
        ] {
            assert_eq!(watch(bad).unwrap_err().code, 422, "{bad}");
        }
    }

    #[test]
    fn invalid_write_options_name_the_kind_and_field() {
        let read = |text: &str, verb, is_apply| WriteOptions::read(&Query::parse(text).unwrap(), verb, is_apply);
        let good = read("dryRun=All&fieldValidation=Strict&fieldManager=m", "update", false).unwrap();
        assert_eq!((good.dry_run, good.validation), (true, FieldValidation::Strict));
        assert!(!read("", "create", false).unwrap().dry_run);
        assert!(read("dryRun=Some&fieldValidation=x", "get", false).is_ok());
        assert!(read("fieldManager=m&force=true", "patch", true).is_ok());
        let long = format!("fieldManager={}", "m".repeat(MAX_MANAGER_LEN + 1));
        for (text, verb, is_apply, kind, field) in [
            ("dryRun=Some", "create", false, "CreateOptions", "dryRun"),
            ("dryRun=All&dryRun=Some", "update", false, "UpdateOptions", "dryRun"),
            ("dryRun=Some", "delete", false, "DeleteOptions", "dryRun"),
            ("fieldValidation=x", "update", false, "UpdateOptions", "fieldValidation"),
            ("force=false", "patch", false, "PatchOptions", "force"),
            ("", "patch", true, "PatchOptions", "fieldManager"),
            ("fieldManager=a%0Ab", "create", false, "CreateOptions", "fieldManager"),
            (&long, "create", false, "CreateOptions", "fieldManager"),
        ] {
            let status = read(text, verb, is_apply).unwrap_err();
            let details = status.details.unwrap();
            let fields: Vec<&str> = details.causes.iter().map(|c| c.field.as_str()).collect();
            assert_eq!(
                (status.code, details.kind.as_str(), &fields[..]),
                (422, kind, &[field][..]),
                "{text}"
            );
        }
    }

    #[test]
    fn continue_tokens_round_trip_and_are_validated() {
        let token = ContinueToken::new(42, "p-x", "demo");
        assert_eq!(ContinueToken::decode(&token.encode()), Some(token.clone()));
        assert_eq!(token.after(), ("p-x".into(), "demo".into()));
        assert_eq!(
            ContinueToken::decode(&ContinueToken::new(1, "", "eu").encode())
                .unwrap()
                .after(),
            (String::new(), "eu".into())
        );
        for bad in [
            ContinueToken::new(0, "", "a"),
            ContinueToken::new(1, "..", "a"),
            ContinueToken::new(1, "", "../x"),
            ContinueToken::new(1, "a", ""),
        ] {
            assert_eq!(ContinueToken::decode(&bad.encode()), None, "{bad:?}");
        }
    }
}
