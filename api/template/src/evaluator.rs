//! Runs a parsed template within a budget, and tracks which parts of the output are untrusted.

use crate::budget::{Result, STEP, push};
use crate::functions;
use crate::program::Program;
use crate::text::Text;
use crate::value::{Context, Value};
use gotmpl::parse::{BranchNode, Expr, ListNode, Node, Number, PipeNode, SmolStr};

/// Maximum nesting of blocks, template calls and parentheses at run time. It keeps the stack far below 2 MiB.
const MAX_DEPTH: usize = 128;

/// Returns the output of `program` for `data`.
pub(crate) fn run(cx: &mut Context, program: &Program, data: &Value) -> Result<Text> {
    let mut evaluator = Evaluator {
        cx,
        program,
        variables: vec![("$", data.clone())],
        output: Output::default(),
        depth: 0,
        line: 1,
    };
    match evaluator.list(&program.root, data) {
        Ok(_) => Ok(evaluator.output.into_text()),
        Err(error) => Err(format!("line {}: {error}", evaluator.line).into()),
    }
}

#[derive(Default)]
struct Output {
    real: String,
    masked: String,
    is_untrusted: bool,
}

impl Output {
    fn into_text(self) -> Text {
        if self.is_untrusted {
            return Text::mixed(&self.real, &self.masked);
        }
        Text::trusted(self.real)
    }
}

/// What follows a node.
#[derive(Clone, Copy, PartialEq)]
enum Flow {
    Next,
    Break,
    Continue,
}

/// The state of a run. An error ends the run, so the methods do not restore the state when they fail.
struct Evaluator<'a, 'c> {
    cx: &'c mut Context,
    program: &'a Program,
    variables: Vec<(&'a str, Value)>,
    output: Output,
    depth: usize,
    line: usize,
}

impl<'a> Evaluator<'a, '_> {
    fn enter(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(format!("blocks and template calls are nested more than {MAX_DEPTH} levels deep").into());
        }
        self.cx.budget.charge(STEP)
    }

    fn list(&mut self, list: &'a ListNode, dot: &Value) -> Result<Flow> {
        self.enter()?;
        let scope = self.variables.len();

        let mut flow = Flow::Next;
        for node in &list.nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }

        self.variables.truncate(scope);
        self.depth -= 1;
        Ok(flow)
    }

    fn node(&mut self, node: &'a Node, dot: &Value) -> Result<Flow> {
        match node {
            Node::Text(text) => self.write(&text.text, &text.text)?,
            Node::Action(action) => self.action(&action.pipe, dot)?,
            Node::List(list) => return self.list(list, dot),
            Node::If(branch) => return self.condition(branch, dot, false),
            Node::With(branch) => return self.condition(branch, dot, true),
            Node::Range(branch) => return self.range(branch, dot),
            Node::Template(call) => {
                let data = match &call.pipe {
                    Some(pipe) => self.pipeline(pipe, dot)?,
                    None => Value::Nil,
                };
                self.template(call.name.as_str(), &data)?;
            }
            Node::Define(_) => {}
            Node::Break(_) => return Ok(Flow::Break),
            Node::Continue(_) => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    fn write(&mut self, real: &str, masked: &str) -> Result<()> {
        self.cx.budget.charge(STEP + real.len() + masked.len())?;
        self.output.masked.push_str(masked);
        push(&mut self.output.real, real)
    }

    fn action(&mut self, pipe: &'a PipeNode, dot: &Value) -> Result<()> {
        let value = self.pipeline(pipe, dot)?;
        // As in Helm, a missing value prints nothing.
        if !pipe.decl.is_empty() || matches!(value, Value::Nil) {
            return Ok(());
        }

        let value = match value {
            Value::Text(_) => value,
            other => functions::call(self.cx, "print", &[other])?,
        };
        let text = functions::to_text(self.cx, &value)?;
        self.output.is_untrusted |= text.is_untrusted();
        self.write(text.real(), text.masked())
    }

    fn condition(&mut self, branch: &'a BranchNode, dot: &Value, sets_dot: bool) -> Result<Flow> {
        let scope = self.variables.len();
        let value = self.pipeline(&branch.pipe, dot)?;
        let flow = match (self.cx.is_true(&value), &branch.else_body) {
            (true, _) => self.list(&branch.body, if sets_dot { &value } else { dot })?,
            (false, Some(list)) => self.list(list, dot)?,
            (false, None) => Flow::Next,
        };
        self.variables.truncate(scope);
        Ok(flow)
    }

    fn range(&mut self, branch: &'a BranchNode, dot: &Value) -> Result<Flow> {
        let scope = self.variables.len();
        let value = self.pipeline(&branch.pipe, dot)?;

        let mut is_empty = true;
        for (key, item) in elements(self.cx, &value)? {
            is_empty = false;
            // With one variable, it gets the element. With two, the first gets the key.
            for (name, bound) in branch.pipe.decl.iter().rev().zip([item.clone(), key]) {
                *self.variable(name)? = bound;
            }
            if self.list(&branch.body, &item)? == Flow::Break {
                break;
            }
        }

        let flow = match &branch.else_body {
            Some(list) if is_empty => self.list(list, dot)?,
            _ => Flow::Next,
        };
        self.variables.truncate(scope);
        Ok(flow)
    }

    fn template(&mut self, name: &str, data: &Value) -> Result<()> {
        let program = self.program;
        let list = program.templates.get(name).ok_or("the named template is not defined")?;
        let outer = std::mem::replace(&mut self.variables, vec![("$", data.clone())]);
        self.list(list, data)?;
        self.variables = outer;
        Ok(())
    }

    fn variable(&mut self, name: &SmolStr) -> Result<&mut Value> {
        self.cx.budget.charge(4 * self.variables.len())?;
        match self.variables.iter_mut().rev().find(|entry| entry.0 == name.as_str()) {
            Some(entry) => Ok(&mut entry.1),
            None => Err(format!("variable {name} is not defined").into()),
        }
    }

    fn pipeline(&mut self, pipe: &'a PipeNode, dot: &Value) -> Result<Value> {
        self.line = pipe.pos.line;
        self.enter()?;

        let mut piped: Option<Value> = None;
        for command in &pipe.commands {
            piped = Some(match command.args.as_slice() {
                [Expr::Identifier(_, name), arguments @ ..] => self.call(name.as_str(), arguments, piped, dot)?,
                [operand] if piped.is_none() => self.expression(operand, dot)?,
                _ => return Err("only a function takes arguments".into()),
            });
        }

        let value = piped.unwrap_or(Value::Nil);
        for name in &pipe.decl {
            if pipe.is_assign {
                *self.variable(name)? = value.clone();
            } else {
                self.variables.push((name.as_str(), value.clone()));
            }
        }

        self.depth -= 1;
        Ok(value)
    }

    fn call(&mut self, name: &str, arguments: &'a [Expr], piped: Option<Value>, dot: &Value) -> Result<Value> {
        let is_lazy = matches!(name, "and" | "or");
        let mut values = Vec::new();
        for argument in arguments {
            let value = self.expression(argument, dot)?;
            if is_lazy && self.cx.is_true(&value) == (name == "or") {
                return Ok(value);
            }
            values.push(value);
        }
        values.extend(piped);
        match (name, values.as_slice()) {
            ("and" | "or", [.., last]) => Ok(last.clone()),
            ("include", [template, data]) => self.include(template, data),
            ("and" | "or" | "include", _) => Err(format!("{name}: wrong number of arguments: {}", values.len()).into()),
            _ => functions::call(self.cx, name, &values),
        }
    }

    fn include(&mut self, name: &Value, data: &Value) -> Result<Value> {
        let name = self.cx.str(name)?;
        let outer = std::mem::take(&mut self.output);
        self.template(&name, data)?;
        Ok(Value::Text(std::mem::replace(&mut self.output, outer).into_text()))
    }

    fn expression(&mut self, expression: &'a Expr, dot: &Value) -> Result<Value> {
        self.cx.budget.charge(STEP)?;
        match expression {
            Expr::Dot(_) => Ok(dot.clone()),
            Expr::Nil(_) => Ok(Value::Nil),
            Expr::Bool(_, value) => Ok(Value::Bool(*value)),
            Expr::Number(_, Number::Int(number)) => Ok(Value::Int(*number)),
            Expr::Number(_, Number::Float(number)) => Ok(Value::Float(*number)),
            Expr::Number(_, Number::Uint(_)) => Err("the number is too large".into()),
            Expr::String(_, text) => {
                self.cx.budget.charge(text.len())?;
                Ok(Value::Text(Text::trusted(&**text)))
            }
            Expr::Identifier(_, name) => self.call(name.as_str(), &[], None, dot),
            Expr::Pipe(_, pipe) => self.pipeline(pipe, dot),
            Expr::Field(_, fields) => self.fields(dot.clone(), fields),
            Expr::Variable(_, name, fields) => {
                let value = self.variable(name)?.clone();
                self.fields(value, fields)
            }
            Expr::Chain(_, inner, fields) => {
                let value = self.expression(inner, dot)?;
                self.fields(value, fields)
            }
        }
    }

    fn fields(&mut self, mut value: Value, fields: &[SmolStr]) -> Result<Value> {
        for field in fields {
            let found = self.cx.get(&value, field.as_str());
            value = found
                .map_err(|error| format!(".{field}: {error}"))?
                .unwrap_or(Value::Nil);
        }
        Ok(value)
    }
}

/// The keys and items that `range` visits.
type Elements = Box<dyn Iterator<Item = (Value, Value)>>;

fn elements(cx: &mut Context, value: &Value) -> Result<Elements> {
    match value {
        Value::Int(count) => Ok(Box::new(
            (0..*count).map(|index| (Value::Int(index), Value::Int(index))),
        )),
        Value::Map(_) => {
            let entries = cx.entries(value)?.into_iter();
            Ok(Box::new(entries.map(|(key, item)| (Value::Text(key), item))))
        }
        other => {
            let items = cx.items(other)?;
            let indexes = 0..items.len();
            Ok(Box::new(
                indexes.map(move |index| (Value::Int(index as i64), items[index].clone())),
            ))
        }
    }
}
