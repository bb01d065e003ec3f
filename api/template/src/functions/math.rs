//! Arithmetic and conversions between numbers. Integers wrap around, as in Go.

use super::{Function, MANY, function};
use crate::budget::Result;
use crate::value::{Context, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    function("int", 1, 1, |cx, a| to_int(cx, &a[0]).map(Value::Int)),
    function("int64", 1, 1, |cx, a| to_int(cx, &a[0]).map(Value::Int)),
    function("float64", 1, 1, |cx, a| to_float(cx, &a[0]).map(Value::Float)),
    function("atoi", 1, 1, |cx, a| {
        Ok(Value::Int(cx.str(&a[0])?.parse::<i64>().unwrap_or(0)))
    }),
    function("add1", 1, 1, |cx, a| Ok(Value::Int(to_int(cx, &a[0])?.wrapping_add(1)))),
    function("add", 1, MANY, |cx, a| fold_ints(cx, a, |x, y| Some(x.wrapping_add(y)))),
    function("sub", 2, 2, |cx, a| fold_ints(cx, a, |x, y| Some(x.wrapping_sub(y)))),
    function("mul", 1, MANY, |cx, a| fold_ints(cx, a, |x, y| Some(x.wrapping_mul(y)))),
    function("div", 2, 2, |cx, a| {
        fold_ints(cx, a, |x, y| (y != 0).then(|| x.wrapping_div(y)))
    }),
    function("mod", 2, 2, |cx, a| {
        fold_ints(cx, a, |x, y| (y != 0).then(|| x.wrapping_rem(y)))
    }),
    function("max", 1, MANY, |cx, a| fold_ints(cx, a, |x, y| Some(x.max(y)))),
    function("min", 1, MANY, |cx, a| fold_ints(cx, a, |x, y| Some(x.min(y)))),
    function("addf", 1, MANY, |cx, a| fold_floats(cx, a, |x, y| decimal(x + y))),
    function("subf", 1, MANY, |cx, a| fold_floats(cx, a, |x, y| decimal(x - y))),
    function("mulf", 1, MANY, |cx, a| fold_floats(cx, a, |x, y| decimal(x * y))),
    function("divf", 1, MANY, |cx, a| fold_floats(cx, a, |x, y| decimal(x / y))),
    function("maxf", 1, MANY, |cx, a| fold_floats(cx, a, f64::max)),
    function("minf", 1, MANY, |cx, a| fold_floats(cx, a, f64::min)),
    function("floor", 1, 1, |cx, a| finite(to_float(cx, &a[0])?.floor())),
    function("ceil", 1, 1, |cx, a| finite(to_float(cx, &a[0])?.ceil())),
    function("round", 2, 2, |cx, a| {
        let scale = 10f64.powi(a[1].int()?.clamp(-18, 18) as i32);
        finite((to_float(cx, &a[0])? * scale).round() / scale)
    }),
    function("until", 1, 1, |cx, a| {
        let stop = a[0].int()?;
        count(cx, 0, stop, stop.signum())
    }),
    function("untilStep", 3, 3, |cx, a| {
        count(cx, a[0].int()?, a[1].int()?, a[2].int()?)
    }),
];

/// Converts as Sprig does: whatever is not a number becomes zero.
fn to_int(cx: &mut Context, value: &Value) -> Result<i64> {
    Ok(match value {
        Value::Int(number) => *number,
        Value::Float(number) => *number as i64,
        Value::Bool(value) => i64::from(*value),
        Value::Text(text) => cx.read(text)?.parse::<i64>().unwrap_or(0),
        _ => 0,
    })
}

fn to_float(cx: &mut Context, value: &Value) -> Result<f64> {
    Ok(match value {
        Value::Float(number) => *number,
        Value::Text(text) => cx.read(text)?.parse::<f64>().unwrap_or(0.0),
        other => to_int(cx, other)? as f64,
    })
}

fn fold_ints(cx: &mut Context, values: &[Value], operation: fn(i64, i64) -> Option<i64>) -> Result<Value> {
    let mut result = to_int(cx, &values[0])?;
    for value in &values[1..] {
        result = operation(result, to_int(cx, value)?).ok_or("division by zero")?;
    }
    Ok(Value::Int(result))
}

fn fold_floats(cx: &mut Context, values: &[Value], operation: fn(f64, f64) -> f64) -> Result<Value> {
    let mut result = to_float(cx, &values[0])?;
    for value in &values[1..] {
        result = operation(result, to_float(cx, value)?);
    }
    finite(result)
}

fn finite(number: f64) -> Result<Value> {
    if !number.is_finite() {
        return Err("the result is not a finite number".into());
    }
    Ok(Value::Float(number))
}

/// Rounds to 15 significant digits. Sprig computes in decimal, where 0.1 + 0.2 is 0.3.
fn decimal(number: f64) -> f64 {
    format!("{number:.14e}").parse::<f64>().unwrap_or(number)
}

fn count(cx: &mut Context, start: i64, stop: i64, step: i64) -> Result<Value> {
    let numbers = std::iter::successors(Some(start), |number: &i64| number.checked_add(step));
    let before_stop = |number: &i64| (step > 0 && *number < stop) || (step < 0 && *number > stop);
    cx.new_list(numbers.take_while(before_stop).map(Value::Int))
}
