//! Reads the messages, enums and services of a `.proto` file.

use std::path::Path;

use super::{Addition, Declarations, one_line};

/// Returns one declaration for each block, named like `message Command, oneof op`, and one for the package.
pub(super) fn scan(_file: &Path, text: &str) -> Declarations {
    let without_comment = |line| str::split_once(line, "//").map_or(line, |(code, _comment)| code);
    let code = Vec::from_iter(text.lines().map(without_comment)).join(" ");

    let mut declarations = Declarations::new();
    let mut blocks = Vec::<String>::new();
    for piece in code.split_inclusive(['{', '}', ';']) {
        let statement = one_line(piece.trim_end_matches(['{', '}', ';']));
        if piece.ends_with('{') {
            blocks.push(statement);
            declarations.entry(blocks.join(", ")).or_default();
        } else if piece.ends_with('}') {
            blocks.pop();
        } else if let Some(block) = blocks.last() {
            // An earlier build cannot act on a value or a case that it does not know.
            let addition = if block.starts_with("enum ") || block.starts_with("oneof ") {
                Addition::Incompatible
            } else {
                Addition::Compatible
            };
            declarations
                .entry(blocks.join(", "))
                .or_default()
                .insert(statement, addition);
        } else if statement.starts_with("package ") {
            declarations.entry(statement).or_default();
        }
    }
    declarations
}
