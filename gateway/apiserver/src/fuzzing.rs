//! Configuration of this crate's fuzz tests, and its targets in the fuzz suite.

use proptest::test_runner::Config;

/// Runs `default_cases` cases, unless `HANSE_FUZZ_CASES` overrides the number.
pub(crate) fn cases(default_cases: u32) -> Config {
    let from_env = std::env::var("HANSE_FUZZ_CASES").ok();
    Config::with_cases(from_env.map_or(default_cases, |n| n.parse().unwrap()))
}

#[cfg(test)]
mod e2e_fuzz {
    use crate::kind::schema::SchemaNode;
    use crate::managed_fields::set::FieldSet;
    use crate::patch::{Patch, STRATEGIC_MEDIA_TYPE};
    use crate::protobuf::{self, descriptors::ACCESS_REVIEW};
    use crate::{negotiation, query::Query, request_info, selector::Selector};
    use hanse_testkit::Fuzzer;
    use serde_json::{Value, json};

    fn object() -> Value {
        json!({ "kind": "K", "metadata": { "labels": { "a": "b" } }, "spec": { "user": "ann", "groups": ["a", "b"] } })
    }

    #[test]
    fn request_bodies() {
        let seeds = [
            &object().to_string(),
            "a: &a [[x], {y: z}]\nb: &b [*a, *a]\nc: &c {d: *b}\ne: {<<: *c, f: [*c, *c]}\ng: |\n  text\n",
            r#"{"f:spec":{"f:list":{"k:{\"name\":\"a\"}":{".":{}},"v:[1]":{}}}}"#,
        ];
        Fuzzer::DOCUMENT.bytes(&seeds, |body| {
            negotiation::decode_as("application/json", body).is_ok_and(|value| FieldSet::decode(&value).is_some())
                | negotiation::decode_as("application/yaml", body).is_ok()
        });
    }

    #[test]
    fn protobuf_bodies() {
        Fuzzer::DOCUMENT.bytes(&[protobuf::encode_message(&ACCESS_REVIEW, &object())], |message| {
            protobuf::decode(&ACCESS_REVIEW, &protobuf::encode_envelope(&object(), message.to_vec())).is_ok()
        });
    }

    #[test]
    fn patches() {
        let seeds = [
            r#"[
{"op":"copy","from":"/spec","path":"/spec/groups/0"},
{"op":"add","path":"/spec/groups/-","value":[{"a":1}]},
{"op":"move","from":"/spec/user","path":"/a~1b"},
{"op":"remove","path":"/spec/groups/1"}]"#,
            r#"{"spec":{"user":null,"$setElementOrder/groups":["b","a"],"a":{"$patch":"replace","b":[1]}}}"#,
        ];
        Fuzzer::DOCUMENT.bytes(&seeds, |body| {
            let applies = |media| {
                Patch::read_native(media, body, &SchemaNode::Any)
                    .and_then(|patch| patch.apply(&object()))
                    .is_ok()
            };
            applies("application/json-patch+json")
                | applies("application/merge-patch+json")
                | applies(STRATEGIC_MEDIA_TYPE)
        });
    }

    #[test]
    fn paths_and_selectors() {
        let seeds = [
            "/apis/a.io/v1/namespaces/n/things?watch=1&labelSelector=a in (b,c),!d,e>1,f!=g",
            "/api/v1/pods/a%20b/log?fieldSelector=metadata.name=a\\,b,metadata.namespace!=c",
        ];
        let fuzzer = Fuzzer {
            input_bytes: 64 << 10,
            cpu_millis: 300,
            ..Fuzzer::FIELD
        };
        fuzzer.text(&seeds, |url| {
            let (path, query) = url.split_once('?').unwrap_or((url, ""));
            Query::parse(query).is_ok_and(|query| {
                let fields = ["metadata.name", "metadata.namespace"];
                let selector = Selector::parse(query.first("labelSelector"), query.first("fieldSelector"), &fields);
                request_info::parse(path, &http::Method::GET, &query).is_ok()
                    | selector.is_ok_and(|selector| selector.matches(&object()))
            })
        });
    }
}
