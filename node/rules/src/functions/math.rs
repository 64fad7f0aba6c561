//! Mathematical functions.

use super::convert::rounded;
use super::{Function, function as f};
use crate::operators::checked;
use crate::value::Value;

macro_rules! of_float {
    ($name:literal, $method:ident) => {
        f($name, 1..=1, |a| Value::finite(a[0].float()?.$method()))
    };
}

pub(super) const TABLE: &[Function] = &[
    f("abs", 1..=1, |a| match a[0] {
        Value::Int(number) => checked(number.checked_abs()),
        _ => Value::finite(a[0].float()?.abs()),
    }),
    f("ceil", 1..=1, |a| rounded(&a[0], f64::ceil)),
    f("floor", 1..=1, |a| rounded(&a[0], f64::floor)),
    f("round", 1..=1, |a| rounded(&a[0], f64::round)),
    f("power", 2..=2, |a| Value::finite(a[0].float()?.powf(a[1].float()?))),
    f("fmod", 2..=2, |a| Value::finite(a[0].float()? % a[1].float()?)),
    f("div", 2..=2, |a| checked(a[0].int()?.checked_div(a[1].int()?))),
    f("mod", 2..=2, |a| checked(a[0].int()?.checked_rem(a[1].int()?))),
    f("random", 0..=0, |_| Ok(Value::Float(rand::random()))),
    of_float!("sqrt", sqrt),
    of_float!("exp", exp),
    of_float!("log", ln),
    of_float!("log2", log2),
    of_float!("log10", log10),
    of_float!("sin", sin),
    of_float!("cos", cos),
    of_float!("tan", tan),
    of_float!("asin", asin),
    of_float!("acos", acos),
    of_float!("atan", atan),
    of_float!("sinh", sinh),
    of_float!("cosh", cosh),
    of_float!("tanh", tanh),
    of_float!("asinh", asinh),
    of_float!("acosh", acosh),
    of_float!("atanh", atanh),
];
