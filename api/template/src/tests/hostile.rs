//! Templates that try to exhaust time, memory or the stack.

use crate::{BuiltIns, functions, preview};
use proptest::prelude::*;

const WORK: &str = "too much work";
const LONG: &str = "longer than";
const DEEP: &str = "nested more than";

/// Asserts that each template fails with its message, on half of the stack that a thread has by default.
fn assert_rejected<S: AsRef<str> + Sync>(cases: &[(S, &str)]) {
    let check = || {
        let mut accepted = Vec::new();
        for (source, expected) in cases {
            let result = preview(source.as_ref(), "", BuiltIns::default()).map(|text| text.len());
            if !result.as_ref().is_err_and(|error| error.message.contains(*expected)) {
                accepted.push(format!(
                    "{:.150}\n  expected {expected:?}, got {result:?}",
                    source.as_ref()
                ));
            }
        }
        assert!(accepted.is_empty(), "{}", accepted.join("\n"));
    };
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().stack_size(1 << 20);
        builder.spawn_scoped(scope, check).unwrap().join().unwrap();
    });
}

/// Returns a template that sets `$x` to `first`, then `count` times to `next`, and ends with the action `last`.
fn grow(first: &str, next: &str, count: u32, last: &str) -> String {
    format!("{{{{ $x := {first} }}}}{{{{ range {count} }}}}{{{{ $x = {next} }}}}{{{{ end }}}}{{{{ {last} }}}}")
}

#[test]
fn loops_and_recursion_end() {
    assert_rejected(&[
        ("{{ range 9223372036854775807 }}{{ end }}", WORK),
        (
            "{{ range 999 }}{{ range 999 }}{{ range 999 }}{{ end }}{{ end }}{{ end }}",
            WORK,
        ),
        ("{{ until 9999999999 }}", WORK),
        ("{{ until 50000 | uniq }}", WORK),
        (r#"{{ define "a" }}{{ template "a" }}{{ end }}{{ template "a" }}"#, DEEP),
        (
            r#"{{ define "a" }}{{ print (include "a" .) }}{{ end }}{{ include "a" . }}"#,
            DEEP,
        ),
        (
            r#"{{ define "a" }}{{ range 1 }}{{ include "a" . }}{{ end }}{{ end }}{{ include "a" . }}"#,
            DEEP,
        ),
        (
            r#"{{ define "a" }}{{ if . }}{{ template "a" sub . 1 }}{{ template "a" sub . 1 }}{{ end }}{{ end }}
               {{ template "a" 50 }}"#,
            WORK,
        ),
    ]);
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let chain = |count: usize| ["{{if 0}}", &"{{else if 0}}".repeat(count), "{{end}}"].concat();
    let blocks = |inner: &str| "{{if 1}}".repeat(95) + inner + &"{{end}}".repeat(95);
    let recurse =
        r#"{{ if . }}{{ include "a" (sub . 1) }}{{ else }}{{ $d := dict }}{{ toJson (set $d "d" $d) }}{{ end }}"#;
    assert_rejected(&[
        (
            ["{{", &"(".repeat(50_000), "1", &")".repeat(50_000), "}}"].concat(),
            "nesting depth",
        ),
        ("{{if 1}}".repeat(20_000), "nesting depth"),
        (chain(15_000), "else if"),
        (["{{block \"b\" .}}", &blocks(&chain(256)), "{{end}}"].concat(), DEEP),
        (
            ["{{ define \"a\" }}", recurse, "{{ end }}{{ include \"a\" 40 }}"].concat(),
            DEEP,
        ),
        (grow("list", "list $x", 20_000, "$x"), DEEP),
        (grow("dict", "dict 1 $x", 10_000, "deepCopy $x"), DEEP),
        (grow("dict", "set $x \"a\" $x", 1, "toYaml $x"), DEEP),
        (grow("dict", "set $x \"a\" $x", 1, "merge $x $x"), DEEP),
        (grow("dict", "set $x \"a\" $x", 1, "deepEqual $x $x"), DEEP),
        ("{{ repeat 200 \"- \" | fromYamlArray }}".to_owned(), DEEP),
        ("{{ repeat 100000 \"[\" | fromJson }}".to_owned(), "invalid JSON"),
    ]);
}

#[test]
fn values_cannot_grow_without_bound() {
    let mut cases = Vec::new();
    for double in [
        "print $x $x",
        "printf \"%[1]s%[1]s\" $x",
        "cat $x $x",
        "repeat 2 $x",
        "quote $x",
        "b64enc $x",
    ] {
        cases.push((grow("\"a\"", double, 99, "1"), LONG));
    }
    for consume in ["$x", "toYaml $x"] {
        cases.push((grow("list", "list $x $x", 60, consume), LONG));
    }
    for consume in ["toJson $x", "deepCopy $x", "deepEqual $x $x"] {
        cases.push((grow("list", "list $x $x", 60, consume), WORK));
    }
    cases.push((grow("list 1", "concat $x $x", 99, "1"), WORK));
    cases.push((grow("list", "append $x (repeat 500000 \"a\")", 9999, "1"), WORK));
    assert_rejected(&cases);
}

#[test]
fn single_calls_cannot_allocate_or_search_without_bound() {
    assert_rejected(&[
        (r#"{{ repeat 9223372036854775807 "ab" }}"#, LONG),
        (r#"{{ printf "%99999999999999999999999d" 1 }}"#, LONG),
        (r#"{{ printf (repeat 9999 "%500000[1]d") 1 }}"#, LONG),
        (r#"{{ indent 9999999999 "a" }}"#, LONG),
        (r#"{{ indent 500000 (repeat 500000 "\n") }}"#, LONG),
        (r#"{{ $x := repeat 500000 "a" }}{{ replace "" $x $x }}"#, LONG),
        (r#"{{ join (repeat 500000 "a") (until 50000) }}"#, LONG),
        (
            r#"{{ $x := repeat 500000 "a" }}{{ range 9999 }}{{ $x }}{{ end }}"#,
            LONG,
        ),
        (
            r#"{{ regexReplaceAll "a+" (repeat 9999 "a") (repeat 200000 "$0") }}"#,
            LONG,
        ),
        (r#"{{ trimAll (repeat 500000 "b") (repeat 500000 "a") }}"#, WORK),
        (r#"{{ splitList "" (repeat 500000 "a") }}"#, WORK),
        (r#"{{ regexFindAll ".*[^A-Z]|[A-Z]" (repeat 500000 "A") -1 }}"#, WORK),
        (r#"{{ range 9999 }}{{ regexMatch (print .) "" }}{{ end }}"#, WORK),
        (r#"{{ regexMatch (print "(?i)" (repeat 140 `\p{Any}`)) "" }}"#, WORK),
        (r#"{{ regexMatch "((a{999}){999}){999}" "" }}"#, "too complex"),
    ]);
}

#[test]
fn yaml_aliases_are_not_expanded() {
    let mut bomb = String::from("a0: &a0 [x, x]\n");
    for level in 1..40 {
        bomb.push_str(&format!("a{level}: &a{level} [*a{0}, *a{0}]\n", level - 1));
    }
    let error = preview("", &bomb, BuiltIns::default()).unwrap_err();
    assert_eq!(super::fields(&error), ["spec.parameters"]);
    assert_rejected(&[
        (["{{ fromYaml `", &bomb, "` }}"].concat(), "aliases"),
        (bomb, "aliases"),
    ]);
    let modest = "a: &a [1]\nb: *a\n";
    assert_eq!(preview(modest, "", BuiltIns::default()).unwrap(), modest);
}

#[test]
fn functions_that_read_the_environment_are_rejected_even_if_unreachable() {
    for name in [
        "env",
        "expandenv",
        "now",
        "randAlphaNum",
        "uuidv4",
        "genCA",
        "getHostByName",
        "lookup",
        "tpl",
    ] {
        assert_rejected(&[(["{{ if false }}{{ ", name, " }}{{ end }}"].concat(), "is not available")]);
    }
}

const ARGUMENTS: &[&str] = &[
    "0",
    "1",
    "-1",
    "3",
    "9223372036854775807",
    "(sub -9223372036854775807 1)",
    "1e308",
    "nil",
    "true",
    "\"\"",
    "\"é\"",
    "\"%é[.\"",
    "\"%[0]d\"",
    "\"1.x-\"",
    ".Values.s",
    ".Values",
    "list",
    "(list 1 nil \"é\")",
    "(float64 \"NaN\")",
];

const TOKENS: &[&str] = &[
    "{{",
    "{{",
    "}}",
    "}}",
    "{{- ",
    " -}}",
    "/*",
    "*/",
    " ",
    "if ",
    "else ",
    "end",
    "range ",
    "define ",
    "block ",
    "template ",
    "\"",
    "'",
    "`",
    "\\",
    "(",
    ")",
    "|",
    "$",
    ".",
    ",",
    ":=",
    "0",
    "x",
    "-",
    "é",
    "\n",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn no_call_panics(
        name in prop::sample::select(functions::names()),
        arguments in prop::collection::vec(prop::sample::select(ARGUMENTS), 0..4),
    ) {
        let source = ["{{ ", name, " ", &arguments.join(" "), " }}"].concat();
        let run = || preview(&source, "s: \"é, a\\n\"", BuiltIns::default());
        prop_assert_eq!(run(), run());
    }

    #[test]
    fn no_syntax_panics(tokens in prop::collection::vec(prop::sample::select(TOKENS), 0..12)) {
        let source = ["{{", &tokens.concat(), "}}"].concat();
        let run = || preview(&source, "", BuiltIns::default());
        prop_assert_eq!(run(), run());
    }
}
