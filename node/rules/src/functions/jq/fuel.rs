//! Bounds the work of a `jq` program, which `jaq` cannot interrupt.
//!
//! Every term of the program is piped into a native filter that counts its outputs, and halts the
//! program when the fuel is used up. `try` cannot catch a halt.

use std::cell::Cell;

use jaq_core::box_iter::box_once;
use jaq_core::load::lex::StrPart;
use jaq_core::load::parse::{BinaryOp, Term};
use jaq_core::native::{Fun, v};
use jaq_core::path::Part;
use jaq_core::{Exn, Native};
use jaq_json::Val;

use super::Data;

/// The filter that counts one output.
const STEP: &str = "!step";

/// The filter that counts an output of arithmetic, which can be larger than its operands.
const GROWTH: &str = "!growth";

/// What one output costs, in the unit of the rule's budget.
const STEP_COST: usize = 64;

thread_local! {
    /// Native filters are plain functions, so the running program's fuel is kept here.
    static FUEL: Cell<usize> = const { Cell::new(0) };
}

/// Runs `work` with this much fuel. Returns what it used: more than `fuel` if that did not suffice.
pub(super) fn with<T>(fuel: usize, work: impl FnOnce() -> T) -> (T, usize) {
    let granted = fuel.saturating_add(1);
    FUEL.set(granted);
    (work(), granted - FUEL.get())
}

pub(super) fn filters() -> [Fun<Data>; 2] {
    let step = Native::<Data>::new(|(_, value)| box_once(spend(STEP_COST, value)))
        .with_paths(|(_, path)| box_once(spend(STEP_COST, path)))
        .with_update(|(_, value), update| match spend(STEP_COST, value) {
            Ok(value) => update(value),
            Err(halt) => box_once(Err(halt)),
        });
    let growth = Native::<Data>::new(|(_, value)| box_once(spend(STEP_COST + size(&value), value)));
    [(STEP, v(0), step), (GROWTH, v(0), growth)]
}

/// Makes a term, and each term within it, count its outputs.
pub(super) fn meter(term: &mut Term<&str>) {
    meter_within(term);
    let grows = matches!(term, Term::BinOp(_, BinaryOp::Math(_), _) | Term::Str(..));
    let counter = Term::Call(if grows { GROWTH } else { STEP }, Vec::new());
    *term = Term::BinOp(std::mem::take(term).into(), BinaryOp::Pipe(None), counter.into());
}

fn meter_within(term: &mut Term<&str>) {
    match term {
        Term::Id | Term::Recurse | Term::Num(_) | Term::Break(_) | Term::Var(_) => {}
        Term::Str(_, parts) => {
            for part in parts {
                if let StrPart::Term(inner) = part {
                    meter(inner);
                }
            }
        }
        Term::Arr(inner) => inner.iter_mut().for_each(|inner| meter(inner)),
        Term::Obj(entries) => {
            for (key, value) in entries {
                // The form of a key without a value says what its value is.
                meter_within(key);
                value.iter_mut().for_each(meter);
            }
        }
        Term::Neg(inner) | Term::Label(_, inner) => meter(inner),
        Term::BinOp(left, _, right) => [left, right].into_iter().for_each(|side| meter(side)),
        Term::Fold(_, source, _, steps) => steps.iter_mut().chain([&mut **source]).for_each(meter),
        Term::TryCatch(body, handler) => handler.iter_mut().chain([body]).for_each(|it| meter(it)),
        Term::IfThenElse(branches, otherwise) => {
            let branches = branches.iter_mut().flat_map(|(condition, then)| [condition, then]);
            branches.chain(otherwise.as_deref_mut()).for_each(meter);
        }
        Term::Def(definitions, rest) => {
            definitions.iter_mut().map(|it| &mut it.body).chain([&mut **rest]).for_each(meter);
        }
        Term::Call(_, arguments) => arguments.iter_mut().for_each(meter),
        Term::Path(base, path) => {
            meter(base);
            for (part, _) in &mut path.0 {
                match part {
                    Part::Index(index) => meter(index),
                    Part::Range(from, to) => from.iter_mut().chain(to).for_each(meter),
                }
            }
        }
    }
}

fn spend<'a, T>(cost: usize, output: T) -> Result<T, Exn<'a, Val>> {
    FUEL.set(FUEL.get().saturating_sub(cost));
    if FUEL.get() == 0 { Err(Exn::halt(1)) } else { Ok(output) }
}

fn size(value: &Val) -> usize {
    match value {
        Val::BStr(bytes) | Val::TStr(bytes) => bytes.len(),
        Val::Arr(items) => items.len(),
        Val::Obj(fields) => fields.len(),
        Val::Null | Val::Bool(_) | Val::Num(_) => 0,
    }
}
