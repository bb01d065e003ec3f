//! Intentional differences between the responses of this gateway and those of kube-apiserver.
//!
//! Each rule has a name, under which `docs/reference/api-differences.md` gives the reason. A rule is as narrow as
//! possible: it makes one pair of responses equal, and any remaining difference is a bug.

use super::apiserver_diff_kinds::{Request, SEEDED};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Rewrites the gateway's response (`have`) into kube-apiserver's (`want`), if they differ in the way that the rule
/// allows.
type Rule = fn(&Request, have: &mut Value, want: &Value);

const RULES: [(&str, Rule); 11] = [
    ("Failed JSON patch", failed_patch),
    ("Malformed JSON", malformed_json),
    ("Unknown media type", media_type),
    ("Invalid `resourceVersion` in a list", list_revision),
    ("Non-numeric `limit`", limit),
    ("Malformed selector", selector),
    ("Update with another UID", different_uid),
    ("Object without `kind`", missing_kind),
    ("Create with a `resourceVersion`", create_with_revision),
    ("Invalid name", invalid_name),
    ("`/status` of a kind without status", no_status),
];

/// Additional rules for built-in Kubernetes kinds, described in `docs/design/management-api.md#built-in-kinds`.
const NATIVE_RULES: [(&str, Rule); 5] = [
    ("Unknown patch media type", patch_type),
    ("Deleting a ServiceAccount", deleted_account),
    ("Invalid metadata", duplicate_cause),
    ("Object of another type", wrong_kind),
    ("Strategic merge patch with an unknown field", unknown_patch_field),
];

/// Compares responses and tracks which rules have matched.
#[derive(Debug, Default)]
pub struct Differences {
    used: BTreeSet<&'static str>,
    /// True if built-in Kubernetes kinds are compared.
    native: bool,
}

impl Differences {
    /// Creates a comparer for built-in Kubernetes kinds.
    pub fn for_native_kinds() -> Self {
        Self {
            native: true,
            ..Self::default()
        }
    }

    /// Returns true if the responses are equal, or differ only as one rule allows.
    pub fn explain(&mut self, request: &Request, have: &Value, want: &Value) -> bool {
        if self.native && want["body"]["items"].is_array() {
            // kube-apiserver omits `kind` and `apiVersion` from the items of these lists, and includes empty fields.
            let bare = |response: &Value| {
                let mut response = response.clone();
                let items = response["body"]["items"].as_array_mut().into_iter().flatten();
                for item in items.filter_map(Value::as_object_mut) {
                    item.retain(|part, value| {
                        part != "kind" && part != "apiVersion" && !value.is_null() && value != ""
                    });
                }
                response
            };
            return bare(have) == bare(want);
        }
        if have == want {
            return true;
        }
        let more = if self.native { &NATIVE_RULES[..] } else { &[] };
        for (name, rule) in RULES.iter().chain(more) {
            let mut rewritten = have.clone();
            rule(request, &mut rewritten, want);
            if rewritten == *want {
                self.used.insert(name);
                return true;
            }
        }
        false
    }

    /// Returns the rules that never matched.
    pub fn unused(&self) -> Vec<&'static str> {
        let names = RULES.iter().map(|(name, _)| *name);
        names.filter(|name| !self.used.contains(name)).collect()
    }
}

fn message(response: &Value) -> &str {
    response["body"]["message"].as_str().unwrap_or_default()
}

/// The gateway names the operation that failed. kube-apiserver does not.
fn failed_patch(request: &Request, have: &mut Value, want: &Value) {
    let general = "the server rejected our request due to an error in our request";
    let has_detail = message(have)
        .strip_prefix(general)
        .is_some_and(|more| more.starts_with(": "));
    if request.media == "application/json-patch+json" && message(want) == general && has_detail {
        have["body"]["message"] = general.into();
    }
}

/// Both reject the body, each with the message of its own parser.
fn malformed_json(_: &Request, have: &mut Value, want: &Value) {
    let both = "the object provided is unrecognized (must be of type ";
    if message(have).starts_with(both) && message(want).starts_with(both) {
        have["body"]["message"] = message(want).into();
    }
}

/// The gateway also names the media type that it received.
fn media_type(request: &Request, have: &mut Value, _: &Value) {
    if have["code"] == 415 {
        let shorter = message(have).replacen(&format!(" ({})", request.media), "", 1);
        have["body"]["message"] = shorter.into();
    }
}

/// Accepts two wordings of one error: `ours` from the gateway and `theirs` from kube-apiserver.
fn accept_wording(have: &mut Value, want: &Value, ours: &[&str], theirs: &str) {
    let is_ours = ours.iter().any(|words| message(have).starts_with(words));
    if is_ours && message(want).starts_with(theirs) {
        have["body"]["message"] = message(want).into();
    }
}

fn list_revision(_: &Request, have: &mut Value, want: &Value) {
    let theirs = "invalid resource version: resourceVersion: Invalid value: ";
    accept_wording(have, want, &["invalid resource version "], theirs);
}

fn limit(_: &Request, have: &mut Value, want: &Value) {
    accept_wording(have, want, &["invalid limit "], "strconv.ParseInt: parsing ");
}

fn selector(_: &Request, have: &mut Value, want: &Value) {
    let ours = [
        "unable to parse requirement: ",
        "invalid label value ",
        "invalid label key ",
    ];
    accept_wording(have, want, &ours, "unable to parse requirement: ");
}

/// kube-apiserver passes on the storage layer's message, including its keys.
fn different_uid(request: &Request, have: &mut Value, want: &Value) {
    let is_other = message(want).contains("Precondition failed: UID in precondition: other, UID in object meta: ");
    if request.method == "PUT" && is_other && message(have).contains("the object has been modified") {
        have["body"]["message"] = message(want).into();
    }
}

/// The gateway infers the kind from the URL, as Kubernetes does for built-in kinds. Typed clients of vCluster Platform
/// do not send a kind.
fn missing_kind(request: &Request, have: &mut Value, want: &Value) {
    let is_accepted = have["code"] == 201 || message(have).ends_with(" already exists");
    let is_dry = request.method == "POST" && request.rest.contains("dryRun=All");
    if is_dry && is_accepted && message(want).contains(": Object 'Kind' is missing in ") {
        *have = want.clone();
    }
}

/// kube-apiserver reports this as an internal error.
fn create_with_revision(_: &Request, have: &mut Value, want: &Value) {
    let same = "resourceVersion should not be set on objects to be created";
    let codes = (&have["code"], &want["code"]) == (&json!(400), &json!(500));
    if codes && message(have) == same && message(want) == same {
        *have = want.clone();
    }
}

/// Names of some kinds become part of longer names, so they must not contain dots.
fn invalid_name(_: &Request, have: &mut Value, want: &Value) {
    let name_error = |response: &Value| {
        let causes = response["body"]["details"]["causes"].as_array()?;
        let message = causes[0]["message"].as_str().unwrap_or_default();
        let words = ["RFC 1123 label must", "RFC 1123 subdomain must"];
        (causes.len() == 1 && causes[0]["field"] == "metadata.name").then(|| words.map(|words| message.contains(words)))
    };
    if have["code"] == 422 && (name_error(have), name_error(want)) == (Some([true, false]), Some([false, true])) {
        *have = want.clone();
    }
}

/// kube-apiserver routes the request anyway, and its 404 names the object.
fn no_status(request: &Request, have: &mut Value, want: &Value) {
    let named = want["body"]["details"]["name"].as_str().unwrap_or("?");
    let is_status_request = request.rest.starts_with(&format!("/{named}/status?"));
    let unserved = message(have) == "the server could not find the requested resource";
    if is_status_request && unserved && have["code"] == 404 && want["code"] == 404 {
        *have = want.clone();
    }
}

/// kube-apiserver does not list the accepted media types.
fn patch_type(request: &Request, have: &mut Value, want: &Value) {
    if request.method == "PATCH" && have["code"] == 415 && want["code"] == 415 {
        *have = want.clone();
    }
}

/// kube-apiserver returns the deleted object. The gateway returns a success status.
fn deleted_account(request: &Request, have: &mut Value, want: &Value) {
    let is_gone = have["body"]["status"] == "Success" && want["body"]["kind"] == "ServiceAccount";
    let same = have["body"]["details"]["name"] == want["body"]["metadata"]["name"] && have["code"] == want["code"];
    if request.method == "DELETE" && is_gone && same {
        *have = want.clone();
    }
}

/// kube-apiserver validates metadata in several places, and each reports the same error.
fn duplicate_cause(_: &Request, have: &mut Value, want: &Value) {
    let causes = |response: &Value| -> BTreeSet<String> {
        let causes = response["body"]["details"]["causes"].as_array();
        causes.into_iter().flatten().map(Value::to_string).collect()
    };
    let same = !causes(have).is_empty() && causes(have) == causes(want);
    if same && have["code"] == want["code"] {
        *have = want.clone();
    }
}

/// kube-apiserver fails to decode the object, and names the Go package in which the type is not registered.
fn wrong_kind(_: &Request, have: &mut Value, want: &Value) {
    let unknown = message(want).contains("no kind ") && message(want).contains(" is registered for ");
    if want["code"] == 400 && unknown && (have["code"] == 400 || have["code"] == 422) {
        *have = want.clone();
    }
}

/// kube-apiserver quotes the patch in Go's map syntax.
fn unknown_patch_field(request: &Request, have: &mut Value, want: &Value) {
    let decoding_error = |response: &Value| {
        message(response)
            .split_once("strict decoding error: ")
            .map(|(_, decoding_error)| decoding_error.to_owned())
    };
    let is_strategic = request.media.contains("strategic") && message(want).contains("map[");
    if is_strategic
        && decoding_error(have).is_some()
        && decoding_error(have) == decoding_error(want)
        && have["code"] == want["code"]
    {
        *have = want.clone();
    }
}

/// Removes insignificant variations from a response of either server.
pub fn normalize_response(response: &mut Value) {
    // kube-apiserver validates metadata twice in an update, and reports each error twice.
    let causes = response
        .pointer_mut("/body/details/causes")
        .and_then(Value::as_array_mut);
    if let Some(causes) = causes {
        causes.dedup();
        // kube-apiserver lists conflicts in arbitrary order.
        if causes.iter().all(|cause| cause["reason"] == "FieldManagerConflict") {
            causes.sort_by_key(Value::to_string);
        }
    }
    // Kubernetes 1.34 words this message differently from 1.36, which the gateway follows.
    let text = response
        .to_string()
        .replace("a qualified name must consist of", "a valid label key must consist of");
    *response = serde_json::from_str(&text).unwrap();
    // Quoted revisions differ between the servers.
    if let Some((before, _)) = message(response).split_once("in record (") {
        response["body"]["message"] = before.into();
    }
}

/// Removes the objects and fields that only this gateway seeds or defaults.
pub fn strip_defaults(value: &mut Value) {
    if let Some(items) = value.get_mut("items").and_then(Value::as_array_mut) {
        items.iter_mut().for_each(strip_defaults);
    }
    let Some(map) = value.as_object_mut() else { return };
    let name = map.get("metadata").and_then(|m| m["name"].as_str()).unwrap_or_default();
    if SEEDED.iter().any(|(_, seeded)| *seeded == name) {
        let name = name.to_owned();
        *map = serde_json::Map::from_iter([("name".to_owned(), name.into())]);
        return;
    }
    let kind = map.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
    let status = map.get_mut("status").and_then(Value::as_object_mut);
    if kind == "Event" {
        // kube-apiserver includes unset fields as null or as an empty string.
        map.retain(|_, value| !value.is_null() && value != "");
    } else if kind == "User" {
        map.remove("status");
    } else if let Some(status) = status.filter(|_| kind == "VirtualClusterInstance") {
        status.retain(|key, value| key != "phase" || value != "Pending");
        if status.is_empty() {
            map.remove("status");
        }
    }
}
