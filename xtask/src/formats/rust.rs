//! Reads the types and constants of a Rust file that define a format. It relies on the layout of rustfmt.

use std::path::Path;

use super::{Addition, Declarations, Members, one_line};
use crate::tidy::source;

/// The files and directories whose string constants are names of files, keys or parts of a protocol.
const FILES_OF_CONSTANTS: [&str; 27] = [
    "agent/node/src/state.rs",
    "agent/src/identity",
    "agent/src/intent_store.rs",
    "agent/src/paths.rs",
    "agent/src/process",
    "agent/src/runtimes/pod/cluster.rs",
    "agent/src/runtimes/pod/manifests.rs",
    "api/meta/src/kinds.rs",
    "base/src/format.rs",
    "consensus/src",
    "regions/controller/src/secret_cipher.rs",
    "server/src/files.rs",
    "server/src/keys/keyring",
    "server/src/keys/member_keys.rs",
    "server/src/keys/resealing",
    "server/src/keys/rotation",
    "state/src/engine",
    "state/src/keys.rs",
    "state/src/sealed.rs",
    "state/storage/src/directory.rs",
    "state/storage/src/paths.rs",
    "tunnel/src/assertion.rs",
    "tunnel/src/ca_bundle.rs",
    "tunnel/src/enrol.rs",
    "tunnel/src/identity.rs",
    "tunnel/src/packet_stream.rs",
    "tunnel/src/wire.rs",
];
/// The start of the labels, annotations and finalizers that Hanse puts on objects. They count in every file.
const OWN_NAME: &str = "\"hanse.dev/";
/// The names of the constants that identify a call between servers, or what a token is sealed for.
const NAMED_CONSTANTS: [&str; 6] = [
    "END_AUTONOMY_SERVICE",
    "FILES_SERVICE",
    "PURPOSE",
    "REVISION_SERVICE",
    "SERVICE",
    "TEST_SERVICE",
];
/// The functions whose text is frozen, by the start of their path. They lay out a record or bind a sealed value to its
/// place, and no sample has all their cases.
const FUNCTIONS: [(&str, &str); 5] = [
    ("", "associated_data"),
    ("", "description_data"),
    ("", "seal_purpose"),
    ("regions/nodes/src/credentials", "open"),
    ("state/src/mvcc/record.rs", "encode"),
];
const KIND_TABLE: &str = "api/src/kind_table.rs";
/// The starts of the attributes that affect an encoding.
const FORMAT_ATTRIBUTES: [&str; 4] = ["#[serde(", "#[prost(", "#[repr(", "#[default]"];

/// Returns the declarations of a file, apart from those of its tests.
pub(super) fn scan(file: &Path, text: &str) -> Declarations {
    let tests = source::test_lines(&source::code_only(text));
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if !line.trim_start().starts_with("//") && !tests.iter().any(|range| range.contains(&number)) {
            lines.push(line);
        }
    }

    let mut declarations = Declarations::new();
    for (index, line) in lines.iter().enumerate() {
        if line.trim_start().starts_with("#[derive(") {
            add_type(&item(&lines[index..]), &mut declarations);
        }
    }

    let code = one_line(&lines.join(" "));
    add_aliases(&lines, &mut declarations);
    add_constants(file, &code, &mut declarations);
    add_functions(file, &lines, &mut declarations);
    if file == Path::new(KIND_TABLE) {
        declarations.insert("kinds".to_owned(), stored_kinds(&code));
    }
    declarations
}

/// Returns the item that begins at the first of `lines`, on one line.
fn item(lines: &[&str]) -> String {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let is_last = |line: &&str| indent(line) == indent(lines[0]) && line.ends_with(['}', ';']);
    let length = lines.iter().position(is_last).map_or(lines.len(), |last| last + 1);
    one_line(&lines[..length].join(" "))
}

/// Adds a type if it is both written and read, or if its variants have fixed numbers.
fn add_type(item: &str, declarations: &mut Declarations) {
    let (attributes, definition) = split_attributes(item);
    let derives = |name: &str| {
        attributes
            .iter()
            .any(|text| text.starts_with("#[derive(") && has_word(text, name))
    };
    let is_protobuf = ["Message", "Oneof", "Enumeration"].into_iter().any(derives);
    let is_numbered = attributes.iter().any(|text| text.starts_with("#[repr(u"));
    if !(is_protobuf || is_numbered || (derives("Serialize") && derives("Deserialize"))) {
        return;
    }

    let Some((name, body)) = definition.split_once(" {") else {
        // The order of a tuple's fields matters, so they stay together.
        declarations.insert(definition.trim_end_matches(';').to_owned(), own_members(&attributes));
        return;
    };

    let mut members = own_members(&attributes);
    let is_struct = name.starts_with("struct ");
    let has_defaults = is_protobuf || has_default(&attributes);
    for member in split_members(body.strip_suffix('}').unwrap_or(body)) {
        let (attributes, member) = split_attributes(member);
        let addition = if is_struct && (has_defaults || is_optional(&attributes, member)) {
            Addition::Compatible
        } else {
            Addition::Incompatible
        };

        let mut parts = vec![member];
        parts.extend(attributes.into_iter().filter(|text| affects_format(text)));
        members.insert(parts.join(" "), addition);
    }
    declarations.entry(name.to_owned()).or_default().extend(members);
}

/// Returns the attributes of a type as members.
fn own_members(attributes: &[&str]) -> Members {
    let relevant = attributes.iter().filter(|text| affects_format(text));
    relevant
        .map(|text| ((*text).to_owned(), Addition::Incompatible))
        .collect()
}

fn affects_format(attribute: &str) -> bool {
    FORMAT_ATTRIBUTES.iter().any(|start| attribute.starts_with(start))
}

fn has_default(attributes: &[&str]) -> bool {
    let mut of_serde = attributes.iter().filter(|text| text.starts_with("#[serde("));
    of_serde.any(|text| has_word(text, "default") || has_word(text, "skip"))
}

/// Returns true if serde reads data that lacks `field`. A function of the field's own makes even an `Option` required.
fn is_optional(attributes: &[&str], field: &str) -> bool {
    let has_function = |text: &&str| has_word(text, "with") || has_word(text, "deserialize_with");
    has_default(attributes) || (field.contains(": Option<") && !attributes.iter().any(has_function))
}

/// Returns true if `text` contains the identifier `word` outside of strings.
fn has_word(text: &str, word: &str) -> bool {
    let code = source::code_only(text);
    code.as_bytes()
        .split(|byte| !source::is_word(*byte))
        .any(|found| found == word.as_bytes())
}

/// Returns the leading attributes of `text`, and what follows them and the visibility.
fn split_attributes(text: &str) -> (Vec<&str>, &str) {
    let mut attributes = Vec::new();
    let mut rest = text.trim();
    while rest.starts_with("#[") {
        let Some(end) = find_outside_brackets(rest, b' ') else {
            break;
        };
        attributes.push(&rest[..end]);
        rest = &rest[end + 1..];
    }

    match rest.split_once(' ') {
        Some((first, rest)) if first == "pub" || first.starts_with("pub(") => (attributes, rest),
        _ => (attributes, rest),
    }
}

/// Splits the body of a type at its commas.
fn split_members(mut body: &str) -> Vec<&str> {
    let mut members = Vec::new();
    while let Some(comma) = find_outside_brackets(body, b',') {
        members.push(&body[..comma]);
        body = &body[comma + 1..];
    }

    if !body.trim().is_empty() {
        members.push(body);
    }
    members
}

/// Returns the position of the first `wanted` byte that is in no string and no pair of brackets.
fn find_outside_brackets(text: &str, wanted: u8) -> Option<usize> {
    let mut depth = 0;
    for (position, byte) in source::code_only(text).bytes().enumerate() {
        match byte {
            b'(' | b'[' | b'{' | b'<' => depth += 1,
            b')' | b']' | b'}' | b'>' => depth -= 1,
            _ if byte == wanted && depth == 0 => return Some(position),
            _ => {}
        }
    }
    None
}

/// Adds the type aliases that the declarations of the same file use.
fn add_aliases(lines: &[&str], declarations: &mut Declarations) {
    for line in lines {
        let (_, definition) = split_attributes(line);
        let Some((name, _)) = definition.strip_prefix("type ").and_then(|rest| rest.split_once(" = ")) else {
            continue;
        };

        let mut members = declarations.values().flat_map(Members::keys);
        if members.any(|member| has_word(member, name)) {
            declarations.insert(definition.trim_end_matches(';').to_owned(), Members::new());
        }
    }
}

fn add_constants(file: &Path, code: &str, declarations: &mut Declarations) {
    let is_listed = FILES_OF_CONSTANTS.iter().any(|listed| file.starts_with(listed));
    for rest in code.split("const ").skip(1) {
        let Some((definition, _)) = rest.split_once("\";") else {
            continue;
        };
        let Some((name, rest)) = definition.split_once(": &") else {
            continue;
        };
        let Some((_type, value)) = rest.split_once(" = ") else {
            continue;
        };

        let is_format = is_listed || value.starts_with(OWN_NAME) || NAMED_CONSTANTS.contains(&name);
        if is_format && name.bytes().all(source::is_word) {
            let members = declarations.entry("constants".to_owned()).or_default();
            members.insert(format!("{name} = {value}\""), Addition::Compatible);
        }
    }
}

fn add_functions(file: &Path, lines: &[&str], declarations: &mut Declarations) {
    for (_, name) in FUNCTIONS.iter().filter(|(path, _)| file.starts_with(path)) {
        let signature = format!("fn {name}(");
        for (index, _) in lines.iter().enumerate().filter(|(_, line)| line.contains(&signature)) {
            let members = declarations.entry("functions".to_owned()).or_default();
            members.insert(item(&lines[index..]), Addition::Compatible);
        }
    }
}

/// Returns the group, name and plural of each stored kind, which its keys consist of.
fn stored_kinds(table: &str) -> Members {
    let mut kinds = Members::new();
    for class in ["internal(", "served("] {
        for declaration in table.split(&format!("= {class}")).skip(1) {
            let names = declaration.split([',', ')']).map(str::trim);
            let names = Vec::from_iter(names.take_while(|argument| !argument.contains('{')));
            kinds.insert(format!("{class}{})", names.join(", ")), Addition::Compatible);
        }
    }
    kinds
}
