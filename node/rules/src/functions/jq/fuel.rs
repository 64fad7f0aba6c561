//! Bounds the work of a `jq` program, which `jaq` cannot interrupt.
//!
//! Every term of the program is piped into a native filter that counts its outputs, and halts the
//! program when the fuel is used up. `try` cannot catch a halt.
//!
//! An operation whose result can be far larger than its operands is charged first ([`super::growth`]).
//!
//! `jaq` also prints, compares and drops values recursively, so a second filter halts a program
//! that nests them too deep. It takes samples: checking every output would make a `reduce` that
//! collects its input quadratic.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;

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

/// The filter that checks the depth of outputs. Its argument is the number of its site.
const DEPTH: &str = "!depth";

/// The most levels of a value within a program.
pub(super) const LEVELS_MAX: usize = 1_000;

const DEPTH_INTERVAL: u8 = 32;

/// Each site counts its own outputs, so that a loop cannot pass the check at another site only.
/// Further sites share these counters.
const SITES: usize = 256;

/// What one output costs, in the unit of the rule's budget.
pub(super) const STEP_COST: usize = 64;

thread_local! {
    /// Native filters are plain functions, so the running program's fuel is kept here.
    static FUEL: Cell<usize> = const { Cell::new(0) };
    static OUTPUTS: RefCell<[u8; SITES]> = const { RefCell::new([0; SITES]) };
    static FOUND_DEEP: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` with this much fuel. Returns what it used: more than `fuel` if that did not suffice.
pub(super) fn with<T>(fuel: usize, work: impl FnOnce() -> T) -> (T, usize) {
    let granted = fuel.saturating_add(1);
    FUEL.set(granted);
    OUTPUTS.set([0; SITES]);
    FOUND_DEEP.set(false);
    (work(), granted - FUEL.get())
}

/// Whether the running program was halted for a value of more than [`LEVELS_MAX`] levels.
pub(super) fn found_deep_value() -> bool {
    FOUND_DEEP.get()
}

pub(super) fn filters() -> [Fun<Data>; 3] {
    let step = Native::<Data>::new(|(_, value)| box_once(spend(STEP_COST, value)))
        .with_paths(|(_, path)| box_once(spend(STEP_COST, path)))
        .with_update(|(_, value), update| match spend(STEP_COST, value) {
            Ok(value) => update(value),
            Err(halt) => box_once(Err(halt)),
        });
    let growth = Native::<Data>::new(|(_, value)| box_once(spend(STEP_COST + size(&value), value)));
    let depth = Native::<Data>::new(|(mut context, value)| {
        box_once(sample_depth(&context.pop_var(), &value).map(|()| value))
    })
    .with_paths(|(_, path)| box_once(Ok(path)))
    .with_update(|(_, value), update| update(value));
    [(STEP, v(0), step), (GROWTH, v(0), growth), (DEPTH, v(1), depth)]
}

/// Adds the counting filters to a program.
#[derive(Default)]
pub(super) struct Meter {
    /// The places so far at which the depth is checked.
    sites: usize,
    /// The definitions of `jaq` cost only their call and what they make.
    is_library: bool,
}

impl Meter {
    pub(super) fn of_library() -> Self {
        Self { sites: 0, is_library: true }
    }

    /// Makes a term, and each term within it, count its outputs.
    pub(super) fn term(&mut self, term: &mut Term<&str>) {
        self.within(term);
        if self.is_library {
            return super::growth::charge_first(term);
        }
        let grows = matches!(term, Term::BinOp(_, BinaryOp::Math(_), _) | Term::Str(..));
        let nests = matches!(term, Term::Arr(Some(_)) | Term::Obj(_));
        super::growth::charge_first(term);
        if nests {
            self.check_depth(term);
        }
        pipe(term, Term::Call(if grows { GROWTH } else { STEP }, Vec::new()));
    }

    fn check_depth(&mut self, term: &mut Term<&str>) {
        static NUMBERS: LazyLock<[String; SITES]> =
            LazyLock::new(|| std::array::from_fn(|site| site.to_string()));
        if !self.is_library {
            pipe(term, Term::Call(DEPTH, vec![Term::Num(&NUMBERS[self.sites % SITES])]));
            self.sites += 1;
        }
    }

    fn within(&mut self, term: &mut Term<&str>) {
        match term {
            Term::Id | Term::Recurse | Term::Num(_) | Term::Break(_) | Term::Var(_) => {}
            Term::Str(_, parts) => {
                for part in parts {
                    if let StrPart::Term(inner) = part {
                        self.term(inner);
                    }
                }
            }
            Term::Arr(inner) => inner.iter_mut().for_each(|inner| self.term(inner)),
            Term::Obj(entries) => {
                for (key, value) in entries {
                    // The form of a key without a value says what its value is.
                    self.within(key);
                    value.iter_mut().for_each(|it| self.term(it));
                }
            }
            Term::Neg(inner) | Term::Label(_, inner) => self.term(inner),
            Term::BinOp(left, _, right) => {
                [left, right].into_iter().for_each(|side| self.term(side))
            }
            Term::Fold(_, source, _, steps) => {
                self.term(source);
                for step in steps {
                    self.term(step);
                    self.check_depth(step);
                }
            }
            Term::TryCatch(body, handler) => {
                handler.iter_mut().chain([body]).for_each(|it| self.term(it))
            }
            Term::IfThenElse(branches, otherwise) => {
                let branches = branches.iter_mut().flat_map(|(condition, then)| [condition, then]);
                branches.chain(otherwise.as_deref_mut()).for_each(|it| self.term(it));
            }
            Term::Def(definitions, rest) => {
                for definition in definitions {
                    self.term(&mut definition.body);
                    self.check_depth(&mut definition.body);
                }
                self.term(rest);
            }
            Term::Call(_, arguments) => arguments.iter_mut().for_each(|it| self.term(it)),
            Term::Path(base, path) => {
                self.term(base);
                for (part, _) in &mut path.0 {
                    match part {
                        Part::Index(index) => self.term(index),
                        Part::Range(from, to) => {
                            from.iter_mut().chain(to).for_each(|it| self.term(it))
                        }
                    }
                }
            }
        }
    }
}

pub(super) fn pipe<'s>(term: &mut Term<&'s str>, filter: Term<&'s str>) {
    *term = Term::BinOp(std::mem::take(term).into(), BinaryOp::Pipe(None), filter.into());
}

/// Checks every [`DEPTH_INTERVAL`]th output of a site, and charges for the values that it visits.
fn sample_depth<'a>(site: &Val, value: &Val) -> Result<(), Exn<'a, Val>> {
    let site = if let Val::Num(number) = site { number.as_isize() } else { None };
    let outputs = OUTPUTS.with_borrow_mut(|outputs| {
        let outputs = &mut outputs[site.unwrap_or(0).unsigned_abs()];
        *outputs = (*outputs + 1) % DEPTH_INTERVAL;
        *outputs
    });
    if outputs != 0 {
        return Ok(());
    }
    let mut left = FUEL.get();
    if is_deeper(value, LEVELS_MAX, &mut left) {
        FOUND_DEEP.set(true);
        return Err(Exn::halt(1));
    }
    spend(FUEL.get() - left, ())
}

/// Visits no more values than are `left`, because values share their parts.
pub(super) fn is_deeper(value: &Val, levels: usize, left: &mut usize) -> bool {
    let Some(rest) = left.checked_sub(1) else { return false };
    *left = rest;
    let mut within = |inner| levels == 0 || is_deeper(inner, levels - 1, left);
    match value {
        Val::Arr(items) => items.iter().any(within),
        Val::Obj(fields) => fields.iter().any(|(key, field)| within(key) || within(field)),
        Val::Null | Val::Bool(_) | Val::Num(_) | Val::BStr(_) | Val::TStr(_) => false,
    }
}

pub(super) fn spend<'a, T>(cost: usize, output: T) -> Result<T, Exn<'a, Val>> {
    FUEL.set(FUEL.get().saturating_sub(cost));
    if FUEL.get() == 0 { Err(Exn::halt(1)) } else { Ok(output) }
}

/// The fuel that is left.
pub(super) fn left() -> usize {
    FUEL.get()
}

pub(super) fn size(value: &Val) -> usize {
    match value {
        Val::BStr(bytes) | Val::TStr(bytes) => bytes.len(),
        Val::Arr(items) => items.len(),
        Val::Obj(fields) => fields.len(),
        Val::Null | Val::Bool(_) | Val::Num(_) => 0,
    }
}
