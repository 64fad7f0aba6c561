//! Charges the operations of a `jq` program that can make far more than their operands hold, before
//! they run: `"x" * .n`, `join(.separator)`, and printing a value whose parts are shared.

use std::mem::take;

use jaq_core::box_iter::box_once;
use jaq_core::load::lex::StrPart;
use jaq_core::load::parse::{BinaryOp, Pattern, Term};
use jaq_core::native::{Fun, v};
use jaq_core::ops::Math;
use jaq_core::{Exn, Native};
use jaq_json::Val;

use super::Data;
use super::fuel::{self, pipe};

/// The filter that multiplies its two arguments.
const PRODUCT: &str = "!product";

/// The filter that charges for a copy of its input's top level.
const COPIED: &str = "!copied";

/// The filter that charges for the text of its input.
const PRINTED: &str = "!printed";

/// The filter that charges for an element of an array.
const COLLECTED: &str = "!collected";

const OPERAND: &str = "$!operand";

pub(super) fn filters() -> [Fun<Data>; 4] {
    let product = Native::<Data>::new(|(mut context, _)| {
        let (right, left) = (context.pop_var(), context.pop_var());
        let charged = fuel::spend(repeated_bytes(&left, &right), ());
        box_once(charged.and_then(|()| (left * right).map_err(Exn::from)))
    });
    let copied = Native::<Data>::new(|(_, value)| box_once(fuel::spend(copy_bytes(&value), value)));
    let printed = Native::<Data>::new(|(_, value)| {
        box_once(fuel::spend(text_bytes(&value, fuel::left()), value))
    });
    let collected =
        Native::<Data>::new(|(_, value)| box_once(fuel::spend(size_of::<Val>(), value)));
    [
        (PRODUCT, v(2), product),
        (COPIED, v(0), copied),
        (PRINTED, v(0), printed),
        (COLLECTED, v(0), collected),
    ]
}

/// Rewrites one term, and not those within it.
pub(super) fn charge_first(term: &mut Term<&str>) {
    let call = |name| Term::Call(name, Vec::new());
    match term {
        Term::BinOp(left, BinaryOp::Math(Math::Mul), right) => {
            *term = Term::Call(PRODUCT, vec![take(left), take(right)]);
        }
        Term::BinOp(_, BinaryOp::Math(Math::Add), right) => pipe(right, call(COPIED)),
        // `path += x` is `x as $x | path |= . + $x`.
        Term::BinOp(path, BinaryOp::UpdateMath(math @ (Math::Add | Math::Mul)), operand) => {
            let mut each =
                Term::BinOp(Term::Id.into(), BinaryOp::Math(*math), Term::Var(OPERAND).into());
            charge_first(&mut each);
            let update = Term::BinOp(take(path), BinaryOp::Update, each.into());
            *term = Term::BinOp(
                take(operand),
                BinaryOp::Pipe(Some(Pattern::Var(OPERAND))),
                update.into(),
            );
        }
        Term::Str(_, parts) => {
            for part in parts {
                if let StrPart::Term(inner) = part {
                    pipe(inner, call(PRINTED));
                }
            }
        }
        Term::Call("tojson", _) => {
            *term = Term::BinOp(call(PRINTED).into(), BinaryOp::Pipe(None), take(term).into());
        }
        Term::Arr(Some(inner)) => pipe(inner, call(COLLECTED)),
        _ => {}
    }
}

/// The length of a product if it repeats a string.
fn repeated_bytes(left: &Val, right: &Val) -> usize {
    match (left, right) {
        (Val::BStr(text) | Val::TStr(text), Val::Num(times))
        | (Val::Num(times), Val::BStr(text) | Val::TStr(text)) => {
            let times = times.as_isize().map_or(usize::MAX, |it| it.max(0).unsigned_abs());
            text.len().saturating_mul(times)
        }
        _ => 0,
    }
}

fn copy_bytes(value: &Val) -> usize {
    let each = if matches!(value, Val::Arr(_) | Val::Obj(_)) { size_of::<Val>() } else { 1 };
    fuel::size(value).saturating_mul(each)
}

/// About the length of a value's text. It stops counting beyond `most`.
fn text_bytes(value: &Val, most: usize) -> usize {
    let (mut bytes, mut rest) = (0_usize, vec![value]);
    while let Some(value) = rest.pop().filter(|_| bytes <= most) {
        bytes += 1 + fuel::size(value);
        match value {
            Val::Arr(items) => rest.extend(items.iter()),
            Val::Obj(fields) => rest.extend(fields.iter().flat_map(|(key, field)| [key, field])),
            Val::Null | Val::Bool(_) | Val::Num(_) | Val::BStr(_) | Val::TStr(_) => {}
        }
    }
    bytes
}
