//! Compares the engine with Go's `text/template` and Sprig.

use crate::program::Program;
use crate::text::Text;
use crate::value::Context;
use crate::yaml::Scalars;
use crate::{evaluator, functions, parameters};
use hanse_testkit::Run as _;
use serde_json::json;
use std::process::Command;

/// One template per line, where `<NL>` is a line break. A line that begins with `!` must fail.
const CASES: &str = include_str!("oracle.txt");

const VALUES: &str = r#"{"s": "Hello, big World", "e": "", "i": 3, "f": 1.5, "t": true, "lines": "a\nb: c\n",
    "l": ["b", "a", "", "b"], "m": {"x": 1, "z": {"k": "v", "list": [1, {"p": "q", "r": []}]}}}"#;

fn ours(source: &str) -> crate::budget::Result<String> {
    let mut cx = Context::new();
    let values = parameters::parse(&mut cx, VALUES, Scalars::Typed)?;
    let data = cx.new_map([(Text::trusted("Values"), values)])?;
    let output = evaluator::run(&mut cx, &Program::parse(source)?, &data)?;
    Ok(output.real().to_owned())
}

fn go(templates: &[String]) -> Vec<Option<String>> {
    let mut command = Command::new(hanse_testkit::tool("gotemplate"));
    let request = json!({ "values": VALUES, "templates": templates });
    let output = command.input(request.to_string()).unwrap().run().unwrap();
    let outputs: Vec<Option<String>> = serde_json::from_str(&output).unwrap();
    assert_eq!(outputs.len(), templates.len());
    outputs
}

/// Asserts that both engines give the same output for each case, or that both fail if the case begins with `!`.
fn assert_same(cases: &[String]) {
    let mut differences = Vec::new();
    for (case, expected) in cases.iter().zip(go(cases)) {
        let actual = ours(case);
        if actual.as_ref().ok() != expected.as_ref() || expected.is_none() != case.starts_with('!') {
            differences.push(format!("{case}\n    Go: {expected:?}\n  ours: {actual:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn templates_render_as_in_go() {
    let cases: Vec<String> = CASES.lines().map(|line| line.replace("<NL>", "\n")).collect();
    assert_same(&cases);
}

#[test]
fn version_constraints_match_as_in_sprig() {
    let versions = r#"list "0.0.3" "0.2.3" "0.3.0" "1.2" "v1.2.3" "1.2.4" "1.3.0" "2.0.0" "1.2.3-rc.2" "1.2.3-rc.10""#;
    let mut cases = Vec::new();
    for operator in ["", "=", "!=", ">", "<", ">=", "<=", "~", "^"] {
        for bound in ["0.0.3", "0.2", "1", "1.x", "1.2", "1.2.x", "v1.2.3", "1.2.3-rc.3"] {
            let test = format!("semverCompare \"{operator}{bound}\" .");
            cases.push(["{{ range ", versions, " }}{{ ", test.as_str(), " }} {{ end }}"].concat());
        }
    }
    assert_same(&cases);
}

#[test]
fn every_function_is_compared_and_documented() {
    let guide = include_str!("../../../../docs/reference/template-syntax.md");
    let words: Vec<&str> = CASES.split(|c: char| !c.is_alphanumeric()).collect();
    for name in functions::names() {
        assert!(words.contains(&name), "oracle.txt does not call {name}");
        assert!(guide.contains(&format!("`{name}`")), "the guide does not list {name}");
    }
}
