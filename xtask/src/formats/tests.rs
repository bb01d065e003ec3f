use super::*;

const RUST: &str = r#"
pub const LABEL: &str = "hanse.dev/owner";
const MESSAGE: &str = "try again";
type Position = (i64, i64);

/// A record.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// Its name, and more.
    pub name: String,
    #[serde(default, rename = "at")]
    #[schemars(skip)]
    pub(crate) positions: BTreeMap<u32, Position>,
    // more
}

#[derive(Serialize, Deserialize)]
enum Phase {
    Ready,
    Failed { code: u8, reason: String },
}

#[derive(Message)]
struct Hello {
    #[prost(string, tag = "1")]
    version: String,
}

#[derive(Clone)]
#[repr(u8)]
enum Kind {
    Data = 4,
}

#[derive(Deserialize)]
struct Foreign {
    unread: bool,
}

fn associated_data(uid: &str) -> String {
    format!("secret {uid}")
}

#[cfg(test)]
mod tests {
    #[derive(Serialize, Deserialize)]
    struct Sample {
        unused: bool,
    }
}
"#;

const PROTOBUF: &str = "
package hanse.v1;
// A command; the only one.
message Command {
  uint32 version = 1;
  oneof op {
    Put put = 2;
  }
  enum Phase {
    BASE = 0;
  }
}
";

/// Returns true if replacing `old` with `new` in `text` is reported as incompatible.
fn is_reported(scan: fn(&Path, &str) -> Declarations, text: &str, old: &str, new: &str) -> bool {
    assert!(text.contains(old), "{old}");
    let file = Path::new("a/src/lib.rs");
    let frozen = parse(&render(&scan(file, text)));
    !incompatible_changes(&frozen, &scan(file, &text.replacen(old, new, 1))).is_empty()
}

#[test]
fn sources_are_compatible_with_the_frozen_formats() -> Result<()> {
    let root = cargo::root();
    check(&root, &scan(&root)?)
}

#[test]
fn only_incompatible_changes_of_rust_are_reported() {
    for (old, new, is_incompatible) in [
        ("pub name", "pub title", true),
        ("name: String", "name: u64", true),
        ("\"at\"", "\"positions\"", true),
        ("default, ", "", true),
        ("camelCase", "snake_case", true),
        ("(i64, i64)", "(i64, i64, i64)", true),
        ("// more", "size: u64,", true),
        ("// more", "#[serde(rename = \"default\")]\n    size: u64,", true),
        ("// more", "#[serde(with = \"hex\")]\n    size: Option<u64>,", true),
        ("enum Phase", "#[serde(untagged)]\nenum Phase", true),
        ("Ready,", "Ready,\n    Asleep,", true),
        ("code: u8, ", "", true),
        ("tag = \"1\"", "tag = \"2\"", true),
        ("Data = 4", "Data = 5", true),
        ("/owner", "/user", true),
        ("secret {uid}", "{uid}", true),
        ("Clone, Serialize, ", "Clone, ", true),
        ("// more", "size: Option<u64>,", false),
        ("// more", "#[serde(default)]\n    size: u64,", false),
        (
            "Hello {",
            "Hello {\n    #[prost(bool, tag = \"2\")]\n    is_new: bool,",
            false,
        ),
        ("pub name", "name", false),
        ("and more", "or less", false),
        ("schemars(skip)", "schemars(inline)", false),
        ("try again", "retry", false),
        ("unread", "read", false),
        ("unused", "used", false),
    ] {
        assert_eq!(
            is_reported(rust::scan, RUST, old, new),
            is_incompatible,
            "{old} to {new}"
        );
    }
}

#[test]
fn only_incompatible_changes_of_protobuf_are_reported() {
    for (old, new, is_incompatible) in [
        ("version = 1", "version = 3", true),
        ("uint32", "string", true),
        ("hanse.v1", "hanse.v2", true),
        ("put = 2;", "put = 2; Delete delete = 3;", true),
        ("BASE = 0;", "BASE = 0; TAIL = 1;", true),
        ("version = 1;", "version = 1; bool is_new = 3;", false),
        ("message Command", "message Put {} message Command", false),
        ("the only one", "the first", false),
    ] {
        let is_reported = is_reported(protobuf::scan, PROTOBUF, old, new);
        assert_eq!(is_reported, is_incompatible, "{old} to {new}");
    }
}
