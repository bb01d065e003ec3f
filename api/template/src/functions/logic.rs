//! Comparisons, defaults, type tests and failures.

use super::{Function, MANY, function};
use crate::budget::{RenderError, Result};
use crate::value::{Context, Value};
use std::cmp::Ordering;

pub(super) const FUNCTIONS: &[Function] = &[
    function("not", 1, 1, |cx, a| Ok(Value::Bool(!cx.is_true(&a[0])))),
    function("empty", 1, 1, |cx, a| Ok(Value::Bool(!cx.is_true(&a[0])))),
    function("eq", 2, MANY, |cx, a| equals_any(cx, a).map(Value::Bool)),
    function("ne", 2, 2, |cx, a| Ok(Value::Bool(!equals_any(cx, a)?))),
    function("lt", 2, 2, |cx, a| Ok(Value::Bool(order(cx, a)?.is_lt()))),
    function("le", 2, 2, |cx, a| Ok(Value::Bool(order(cx, a)?.is_le()))),
    function("gt", 2, 2, |cx, a| Ok(Value::Bool(order(cx, a)?.is_gt()))),
    function("ge", 2, 2, |cx, a| Ok(Value::Bool(order(cx, a)?.is_ge()))),
    function("deepEqual", 2, 2, |cx, a| cx.equal(&a[0], &a[1], 0).map(Value::Bool)),
    function("default", 1, 2, |cx, a| {
        Ok(a.get(1).filter(|given| cx.is_true(given)).unwrap_or(&a[0]).clone())
    }),
    function("coalesce", 0, MANY, |cx, a| {
        Ok(a.iter().find(|value| cx.is_true(value)).cloned().unwrap_or(Value::Nil))
    }),
    function("all", 0, MANY, |cx, a| {
        Ok(Value::Bool(a.iter().all(|value| cx.is_true(value))))
    }),
    function("any", 0, MANY, |cx, a| {
        Ok(Value::Bool(a.iter().any(|value| cx.is_true(value))))
    }),
    function("ternary", 3, 3, |_, a| match &a[2] {
        Value::Bool(true) => Ok(a[0].clone()),
        Value::Bool(false) => Ok(a[1].clone()),
        other => Err(other.mismatch("a boolean")),
    }),
    function("kindOf", 1, 1, |cx, a| cx.new_string(a[0].kind())),
    function("kindIs", 2, 2, |cx, a| Ok(Value::Bool(&*cx.str(&a[0])? == a[1].kind()))),
    function("fail", 1, 1, |cx, a| Err(cx.str(&a[0])?.to_string().into())),
    function("required", 2, 2, |cx, a| match &a[1] {
        Value::Nil => Err(cx.str(&a[0])?.to_string().into()),
        Value::Text(text) if text.real().is_empty() => Err(cx.str(&a[0])?.to_string().into()),
        value => Ok(value.clone()),
    }),
];

fn incomparable(left: &Value, right: &Value) -> RenderError {
    format!("cannot compare the types {} and {}", left.kind(), right.kind()).into()
}

fn equals_any(cx: &mut Context, arguments: &[Value]) -> Result<bool> {
    let left = &arguments[0];
    for right in &arguments[1..] {
        let is_missing = matches!(left, Value::Nil) || matches!(right, Value::Nil);
        if !is_missing && (left.kind() != right.kind() || matches!(left, Value::List(_) | Value::Map(_))) {
            return Err(incomparable(left, right));
        }
        if cx.equal(left, right, 0)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn order(cx: &mut Context, arguments: &[Value]) -> Result<Ordering> {
    match (&arguments[0], &arguments[1]) {
        (Value::Int(a), Value::Int(b)) => Ok(a.cmp(b)),
        (Value::Float(a), Value::Float(b)) => a.partial_cmp(b).ok_or_else(|| "cannot compare NaN".into()),
        (Value::Text(a), Value::Text(b)) => Ok(cx.read(a)?.cmp(&cx.read(b)?)),
        (left, right) => Err(incomparable(left, right)),
    }
}
