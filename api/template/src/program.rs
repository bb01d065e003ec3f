//! Parses a Go template with `gotmpl`, and adds the checks and limits that its parser lacks.

use crate::budget::Result;
use crate::functions;
use gotmpl::parse::{BranchNode, Expr, ListNode, Node, Parser, PipeNode, SmolStr};
use std::collections::BTreeMap;

/// Maximum size in bytes of a text that contains actions.
const MAX_SOURCE_BYTES: usize = 256 * 1024;
/// Maximum number of `else if` and `else with` in a text. The parser recurses for each, without counting the depth.
const MAX_ELSE_CHAINS: usize = 256;
/// Maximum number of variables in scope.
const MAX_VARIABLES: usize = 256;
/// Maximum length in bytes of the name of a variable, function or template.
const MAX_NAME_BYTES: usize = 128;

/// A parsed template in which all functions and variables are defined.
pub(crate) struct Program {
    pub(crate) root: ListNode,
    pub(crate) templates: BTreeMap<String, ListNode>,
}

/// Returns true if rendering may change `source`.
pub(crate) fn has_actions(source: &str) -> bool {
    source.contains("{{")
}

impl Program {
    pub(crate) fn parse(source: &str) -> Result<Self> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(format!("a text with actions may have at most {} KiB", MAX_SOURCE_BYTES / 1024).into());
        }
        let continues = |after: &&str| after.trim_start().starts_with("if") || after.trim_start().starts_with("with");
        if source.split("else").skip(1).filter(continues).count() > MAX_ELSE_CHAINS {
            return Err(format!("a text may have at most {MAX_ELSE_CHAINS} `else if` branches").into());
        }

        let source = keep_space_after_comments(source);
        // The parser accepts a missing `end`, and stops silently at a surplus one. In both cases an action that is
        // appended does not become the last node.
        let balanced = Self::parse_unchecked(&format!("{source} {{{{.}}}}")).map(
            |probe| matches!(probe.root.nodes.last(), Some(Node::Action(action)) if action.pos.offset > source.len()),
        );
        let program = Self::parse_unchecked(&source)?;
        if balanced != Ok(true) {
            return Err("an {{ end }} is missing, or an {{ end }} or {{ else }} has no block".into());
        }

        for list in program.templates.values().chain([&program.root]) {
            let mut checker = Checker {
                program: &program,
                variables: vec!["$"],
                line: 1,
            };
            let result = checker.list(list, false);
            result.map_err(|error| format!("line {}: {error}", checker.line))?;
        }
        Ok(program)
    }

    fn parse_unchecked(source: &str) -> Result<Self> {
        let parsed = Parser::new(source, "{{", "}}").and_then(Parser::parse);
        let (root, definitions) = parsed.map_err(|error| match error {
            gotmpl::TemplateError::Parse { line, message, .. } | gotmpl::TemplateError::Lex { line, message, .. } => {
                format!("line {}: {message}", line.max(1))
            }
            other => other.to_string(),
        })?;
        let mut templates = BTreeMap::new();
        for definition in definitions {
            if templates.insert(definition.name.to_string(), definition.body).is_some() {
                return Err(format!("line {}: the template is already defined", definition.pos.line).into());
            }
        }
        Ok(Self { root, templates })
    }
}

/// Adds an empty comment after each `{{- /* comment */}}`, because `gotmpl` would also trim the space that follows.
fn keep_space_after_comments(source: &str) -> String {
    const OPEN: &str = "{{- /*";
    let mut parts = source.split(OPEN);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        out.push_str(OPEN);
        match part.split_once("*/") {
            Some((comment, rest)) if rest.starts_with("}}") => out.extend([comment, "*/}}{{/**/", rest]),
            _ => out.push_str(part),
        }
    }
    out
}

/// Finds the errors that Go reports before it runs a template.
struct Checker<'a> {
    program: &'a Program,
    variables: Vec<&'a str>,
    line: usize,
}

impl<'a> Checker<'a> {
    fn list(&mut self, list: &'a ListNode, in_loop: bool) -> Result<()> {
        let scope = self.variables.len();
        for node in &list.nodes {
            match node {
                Node::Text(_) | Node::Define(_) => {}
                Node::List(list) => self.list(list, in_loop)?,
                Node::Action(action) => self.pipeline(&action.pipe)?,
                Node::If(branch) | Node::With(branch) => self.branch(branch, in_loop, in_loop)?,
                Node::Range(branch) => self.branch(branch, true, in_loop)?,
                Node::Template(call) => {
                    self.line = call.pos.line;
                    if !self.program.templates.contains_key(short(&call.name)?) {
                        return Err(format!("template {:?} is not defined", call.name.as_str()).into());
                    }
                    if let Some(pipe) = &call.pipe {
                        self.pipeline(pipe)?;
                    }
                }
                Node::Break(position) | Node::Continue(position) => {
                    self.line = position.line;
                    if !in_loop {
                        return Err("break and continue are allowed only in a range".into());
                    }
                }
            }
        }
        self.variables.truncate(scope);
        Ok(())
    }

    fn branch(&mut self, branch: &'a BranchNode, body_in_loop: bool, else_in_loop: bool) -> Result<()> {
        let scope = self.variables.len();
        self.pipeline(&branch.pipe)?;
        self.list(&branch.body, body_in_loop)?;
        if let Some(list) = &branch.else_body {
            self.list(list, else_in_loop)?;
        }
        self.variables.truncate(scope);
        Ok(())
    }

    fn pipeline(&mut self, pipe: &'a PipeNode) -> Result<()> {
        self.line = pipe.pos.line;
        for argument in pipe.commands.iter().flat_map(|command| &command.args) {
            self.expression(argument)?;
        }
        for name in &pipe.decl {
            if pipe.is_assign {
                self.variable(name)?;
            } else {
                self.variables.push(short(name)?);
            }
        }
        if self.variables.len() > MAX_VARIABLES {
            return Err(format!("there are more than {MAX_VARIABLES} variables").into());
        }
        Ok(())
    }

    fn expression(&mut self, expression: &'a Expr) -> Result<()> {
        match expression {
            Expr::Identifier(_, name) => functions::check_name(short(name)?),
            Expr::Variable(_, name, _) => self.variable(name),
            Expr::Pipe(_, pipe) => self.pipeline(pipe),
            Expr::Chain(_, inner, _) => self.expression(inner),
            _ => Ok(()),
        }
    }

    fn variable(&self, name: &'a SmolStr) -> Result<()> {
        if !self.variables.contains(&short(name)?) {
            return Err(format!("variable {name} is not defined").into());
        }
        Ok(())
    }
}

fn short(name: &SmolStr) -> Result<&str> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("a name is longer than {MAX_NAME_BYTES} bytes").into());
    }
    Ok(name.as_str())
}
