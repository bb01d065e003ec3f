//! The values of a template, and the context that owns them.

use crate::budget::{Budget, RENDER_BUDGET, RenderError, Result, STEP, check_size, descend};
use crate::pattern::{Pattern, Patterns};
use crate::text::Text;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Units of work for a dictionary without its entries: about the size of one node of a B-tree.
const MAP_COST: usize = 1024;

/// A value. Lists and dictionaries are indexes into the [`Context`], so that a dictionary that contains itself does
/// not leak, and dropping a deeply nested value does not recurse.
#[derive(Clone)]
pub(crate) enum Value {
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(Text),
    List(usize),
    Map(usize),
}

impl Value {
    /// Returns Go's name for the kind of the value.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Nil => "invalid",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float64",
            Self::Text(_) => "string",
            Self::List(_) => "slice",
            Self::Map(_) => "map",
        }
    }

    /// Returns the error for a value that is not of the `expected` type.
    pub(crate) fn mismatch(&self, expected: &str) -> RenderError {
        let actual = match self {
            Self::Nil => "no value",
            Self::Bool(_) => "a boolean",
            Self::Int(_) => "an integer",
            Self::Float(_) => "a floating-point number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Map(_) => "a dictionary",
        };
        format!("expected {expected}, got {actual}").into()
    }

    pub(crate) fn int(&self) -> Result<i64> {
        match self {
            Self::Int(number) => Ok(*number),
            other => Err(other.mismatch("an integer")),
        }
    }

    /// Returns an integer that is not negative.
    pub(crate) fn size(&self) -> Result<usize> {
        usize::try_from(self.int()?).map_err(|_| "the number must not be negative".into())
    }
}

/// The state of one render. Its methods charge the budget for what they read and create.
pub(crate) struct Context {
    pub(crate) budget: Budget,
    /// True while a function runs on the masked forms of its arguments.
    pub(crate) reads_masked: bool,
    /// True if the running function has read an untrusted string. The strings that it creates are then untrusted.
    pub(crate) saw_untrusted: bool,
    patterns: Patterns,
    lists: Vec<Rc<[Value]>>,
    maps: Vec<BTreeMap<Text, Value>>,
}

impl Context {
    pub(crate) fn new() -> Self {
        Self {
            budget: Budget::new(RENDER_BUDGET),
            reads_masked: false,
            saw_untrusted: false,
            patterns: Patterns::default(),
            lists: Vec::new(),
            maps: Vec::new(),
        }
    }

    pub(crate) fn pattern(&mut self, source: &str) -> Result<Rc<Pattern>> {
        self.patterns.get(&mut self.budget, source)
    }

    /// Returns the characters of `text`. Whatever computes a string from another must read it here.
    pub(crate) fn read(&mut self, text: &Text) -> Result<Rc<str>> {
        self.saw_untrusted |= text.is_untrusted();
        let form = text.form(self.reads_masked);
        self.budget.charge(form.len())?;
        Ok(form)
    }

    /// Reads a string argument. A missing value is the empty string.
    pub(crate) fn str(&mut self, value: &Value) -> Result<Rc<str>> {
        match value {
            Value::Text(text) => self.read(text),
            Value::Nil => Ok(Rc::from("")),
            other => Err(other.mismatch("a string")),
        }
    }

    pub(crate) fn new_text(&mut self, text: &str) -> Result<Text> {
        check_size(text.len())?;
        if self.saw_untrusted {
            self.budget.charge(STEP + 3 * text.len())?;
            return Ok(Text::untrusted(text));
        }
        self.budget.charge(STEP + text.len())?;
        Ok(Text::trusted(text))
    }

    pub(crate) fn new_string(&mut self, text: &str) -> Result<Value> {
        self.new_text(text).map(Value::Text)
    }

    /// Creates a list. It stops reading `items` when the budget is spent.
    pub(crate) fn new_list(&mut self, items: impl IntoIterator<Item = Value>) -> Result<Value> {
        self.budget.charge(STEP)?;
        let mut list = Vec::new();
        for item in items {
            self.budget.charge(2 * size_of::<Value>())?;
            list.push(item);
        }
        self.lists.push(Rc::from(list));
        Ok(Value::List(self.lists.len() - 1))
    }

    pub(crate) fn new_map(&mut self, entries: impl IntoIterator<Item = (Text, Value)>) -> Result<Value> {
        self.budget.charge(MAP_COST)?;
        self.maps.push(BTreeMap::new());
        let map = Value::Map(self.maps.len() - 1);
        for (key, value) in entries {
            self.set(&map, key, value)?;
        }
        Ok(map)
    }

    /// Returns the items of a list. A missing value is the empty list.
    pub(crate) fn items(&mut self, value: &Value) -> Result<Rc<[Value]>> {
        match value {
            Value::List(index) => {
                self.budget.charge(self.lists[*index].len())?;
                Ok(Rc::clone(&self.lists[*index]))
            }
            Value::Nil => Ok(Rc::from(Vec::<Value>::new())),
            other => Err(other.mismatch("a list")),
        }
    }

    /// Returns the entries of a dictionary in the order of their keys. A missing value is the empty dictionary.
    pub(crate) fn entries(&mut self, value: &Value) -> Result<Vec<(Text, Value)>> {
        match value {
            Value::Map(index) => {
                let map = &self.maps[*index];
                self.budget
                    .charge(map.keys().map(|key| STEP + key.real().len()).sum())?;
                Ok(map.iter().map(|(key, value)| (key.clone(), value.clone())).collect())
            }
            Value::Nil => Ok(Vec::new()),
            other => Err(other.mismatch("a dictionary")),
        }
    }

    pub(crate) fn get(&mut self, map: &Value, key: &str) -> Result<Option<Value>> {
        self.budget.charge(STEP + key.len())?;
        match map {
            Value::Map(index) => Ok(self.maps[*index].get(key).cloned()),
            Value::Nil => Ok(None),
            other => Err(other.mismatch("a dictionary")),
        }
    }

    pub(crate) fn set(&mut self, map: &Value, key: Text, value: Value) -> Result<()> {
        self.budget.charge(2 * STEP + key.real().len())?;
        self.map_mut(map)?.insert(key, value);
        Ok(())
    }

    pub(crate) fn unset(&mut self, map: &Value, key: &str) -> Result<()> {
        self.map_mut(map)?.remove(key);
        Ok(())
    }

    fn map_mut(&mut self, map: &Value) -> Result<&mut BTreeMap<Text, Value>> {
        match map {
            Value::Map(index) => Ok(&mut self.maps[*index]),
            other => Err(other.mismatch("a dictionary")),
        }
    }

    /// Returns the length of a string in bytes, or of a list or dictionary.
    pub(crate) fn length(&self, value: &Value) -> Option<usize> {
        match value {
            Value::Text(text) => Some(text.real().len()),
            Value::List(index) => Some(self.lists[*index].len()),
            Value::Map(index) => Some(self.maps[*index].len()),
            _ => None,
        }
    }

    /// Returns true unless the value is missing, false, zero or empty.
    pub(crate) fn is_true(&self, value: &Value) -> bool {
        match value {
            Value::Bool(value) => *value,
            Value::Int(number) => *number != 0,
            Value::Float(number) => *number != 0.0,
            other => self.length(other).is_some_and(|length| length > 0),
        }
    }

    /// Compares two values and everything in them.
    pub(crate) fn equal(&mut self, left: &Value, right: &Value, depth: usize) -> Result<bool> {
        self.budget.charge(STEP / 4)?;
        if self.length(left) != self.length(right) {
            return Ok(false);
        }

        match (left, right) {
            (Value::Nil, Value::Nil) => Ok(true),
            (Value::Bool(a), Value::Bool(b)) => Ok(a == b),
            (Value::Int(a), Value::Int(b)) => Ok(a == b),
            (Value::Float(a), Value::Float(b)) => Ok(a == b),
            (Value::Text(a), Value::Text(b)) => self.budget.charge(a.real().len()).map(|()| a == b),
            (Value::List(_), Value::List(_)) => {
                let left = self.items(left)?;
                let right = self.items(right)?;
                for (a, b) in left.iter().zip(right.iter()) {
                    if !self.equal(a, b, descend(depth)?)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            (Value::Map(_), Value::Map(_)) => {
                let left = self.entries(left)?;
                let right = self.entries(right)?;
                for ((a_key, a), (b_key, b)) in left.iter().zip(right.iter()) {
                    if a_key != b_key || !self.equal(a, b, descend(depth)?)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            _ => Ok(false),
        }
    }
}
