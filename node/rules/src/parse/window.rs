//! Parses `GROUP BY … [WITH (…)] [HAVING …]`.

use bytes::Bytes;

use super::Parser;
use super::lexer::Lexeme;
use super::tokens::at;
use crate::Result;
use crate::ast::{Aggregates, Expr, Field, Path, Step};
use crate::window::{Aggregate, STATE_BYTES_DEFAULT, Window};

const DURATIONS: [(&str, u64); 4] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
const SIZES: [(&str, u64); 3] = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30)];

impl Parser<'_> {
    /// `early` are the fields of each input, and `fields` those of a window that closes.
    pub(super) fn window(
        &mut self,
        aggregates: Aggregates,
        (early, mut fields): (&[Field], Vec<Field>),
    ) -> Result<Window> {
        self.tokens.expect("GROUP")?;
        self.tokens.expect("BY")?;
        let (start, mut spans) = (self.tokens.location(), None);
        let keys = self.list(|this| {
            let is_sliding = this.tokens.take(&["sliding", "("]);
            if !is_sliding && !this.tokens.take(&["tumbling", "("]) {
                let (start, key) = (this.tokens.location(), this.expr()?);
                if matches!(key, Expr::Literal(_)) {
                    return Err(at(start, "a constant is no key: name the field"));
                }
                return Ok(Some(key));
            }
            let length = this.duration()?;
            let step =
                if is_sliding { this.tokens.expect(",").and(this.duration())? } else { length };
            if spans.replace((length, step)).is_some() {
                return Err(at(start, "a rule has one window"));
            }
            this.tokens.expect(")").map(|()| None)
        })?;
        let Some((length, step)) = spans else {
            return self.tokens.expected("tumbling('10s') or sliding('1m', '10s') in GROUP BY");
        };
        let (mut time, mut lateness, mut bytes_max) = (None, None, STATE_BYTES_DEFAULT);
        if self.tokens.take(&["WITH", "("]) {
            self.list(|this| {
                if this.tokens.take(&["time", "="]) {
                    time = Some(this.expr()?);
                } else if this.tokens.take(&["lateness", "="]) {
                    lateness = Some(this.duration()?);
                } else if this.tokens.take(&["memory", "="]) {
                    let bytes = this.quantity(&SIZES, "a size such as '512KiB' or '128MiB'")?;
                    bytes_max = usize::try_from(bytes).unwrap_or(usize::MAX);
                } else {
                    return this.tokens.expected("time =, lateness = or memory =");
                }
                Ok(())
            })?;
            self.tokens.expect(")")?;
        }
        if time.is_some() != lateness.is_some() {
            return Err(at(start, "time and lateness go together"));
        }
        self.aggregates = Some(aggregates);
        let mut having = self.clause("HAVING")?;
        let aggregates = self.aggregates.take().unwrap_or_default();
        let parts = fields.iter().filter_map(|field| match field {
            Field::One(_, path) => first_key(path).map(|key| (path.root.clone(), key.clone())),
            Field::All => None,
        });
        let mut capture =
            Capture { known: self.closing_names.clone(), parts: parts.collect(), aggregates };
        capture.known.extend(early.iter().filter_map(|field| match field {
            Field::One(_, path) if path.steps.is_empty() => Some(path.root.clone()),
            Field::One(..) | Field::All => None,
        }));
        for field in &mut fields {
            if let Field::One(expr, _) = field {
                capture.within(expr);
            }
        }
        having.iter_mut().for_each(|expr| capture.within(expr));
        let window = Window {
            length,
            step,
            time,
            lateness: lateness.unwrap_or(0),
            bytes_max,
            keys: keys.into_iter().flatten().collect(),
            aggregates: capture.aggregates,
            fields,
            having,
        };
        window.check().map_err(|cause| at(start, &cause))?;
        Ok(window)
    }

    /// A duration in milliseconds.
    fn duration(&mut self) -> Result<u64> {
        self.quantity(&DURATIONS, "a duration such as '500ms', '10s', '5m' or '1h'")
    }

    fn quantity(&mut self, units: &[(&str, u64)], what: &str) -> Result<u64> {
        let of = |text: &str, (unit, factor): &(&str, u64)| {
            Some(u64::from(text.strip_suffix(unit)?.trim().parse::<u32>().ok()?) * factor)
        };
        if let Lexeme::Text(text) = self.tokens.peek()
            && let Some(amount) = units.iter().find_map(|unit| of(text, unit))
        {
            self.tokens.advance();
            return Ok(amount);
        }
        self.tokens.expected(what)
    }
}

/// When a window closes, its inputs are gone. What an expression then reads of them is therefore kept
/// like an aggregate, from the last input.
struct Capture {
    /// The names that a closing window has anyway.
    known: Vec<Bytes>,
    /// Those of which it has only some keys, as after `avg(x) AS payload.speed`.
    parts: Vec<(Bytes, Bytes)>,
    aggregates: Aggregates,
}

impl Capture {
    fn within(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Literal(_) | Expr::Aggregate(_) => {}
            Expr::Path(path) if self.knows(path) => {
                for step in &mut path.steps {
                    if let Step::Index(index) = step {
                        self.within(index);
                    }
                }
            }
            Expr::Path(_) => self.keep(expr),
            Expr::Call(function, ..) if function.is_of_message() => self.keep(expr),
            Expr::Array(all) | Expr::Call(_, all, _) | Expr::And(all) | Expr::Or(all) => {
                all.iter_mut().for_each(|it| self.within(it));
            }
            Expr::Binary(_, sides) => sides.iter_mut().for_each(|it| self.within(it)),
            Expr::Not(inner) => self.within(inner),
            Expr::In(subject, items) => {
                items.iter_mut().chain([&mut **subject]).for_each(|it| self.within(it));
            }
            Expr::Case(case) => {
                let branches = case.branches.iter_mut().flat_map(|(when, then)| [when, then]);
                let all = branches.chain(&mut case.subject).chain([&mut case.otherwise]);
                all.for_each(|it| self.within(it));
            }
        }
    }

    fn knows(&self, path: &Path) -> bool {
        let mut keys = self.parts.iter().filter(|(root, _)| *root == path.root);
        let count = self.known.iter().filter(|name| **name == path.root).count();
        count > keys.clone().count()
            || count > 0 && first_key(path).is_none_or(|key| keys.any(|(_, it)| it == key))
    }

    fn keep(&mut self, expr: &mut Expr) {
        let read = std::mem::replace(expr, Expr::Aggregate(self.aggregates.len()));
        self.aggregates.push((Aggregate::OfLastInput, read));
    }
}

fn first_key(path: &Path) -> Option<&Bytes> {
    if let Some(Step::Key(key)) = path.steps.first() { Some(key) } else { None }
}
