//! Evaluates expressions and lists of fields for one input, within a budget of work.

use std::sync::Arc;

use bytes::Bytes;

use crate::ast::{Case, Expr, Field, Path, Step};
use crate::functions::Call;
use crate::room::Room;
use crate::value::{Map, Value, spend};
use crate::{Result, codec, operators};

/// The work that one rule may do for one input: about the bytes that it reads and makes.
pub(crate) const WORK_MAX: usize = 16 << 20;

/// An element of `FOREACH` adds so many times its own weight to that, so the work grows only with the input.
const WORK_PER_ELEMENT: usize = 8;

/// And this for the other fields of its row.
const WORK_PER_ROW: usize = 512;

/// Bytes of a decoded document in memory that count as one of work.
pub(crate) const HELD_PER_WORK: usize = 8;

/// What a rule reads: a message or an event. Fields are computed when they are asked for.
pub trait Input {
    /// A field; undefined if there is none.
    fn get(&self, name: &[u8]) -> Value;

    /// All fields.
    fn all(&self) -> Map;

    /// A field, if the input holds it and need not compute it.
    fn held(&self, _name: &[u8]) -> Option<&Value> {
        None
    }

    /// The input whose fields some of these hide.
    fn beneath(&self) -> Option<&dyn Input> {
        None
    }
}

impl Input for Map {
    fn get(&self, name: &[u8]) -> Value {
        Map::get(self, name).cloned().unwrap_or_default()
    }

    fn all(&self) -> Map {
        self.clone()
    }
}

/// Fields that hide those of an input, but for the [partial](crate::ast::Statement::partial) ones.
pub(crate) struct Over<'a>(pub(crate) &'a Map, pub(crate) &'a dyn Input, pub(crate) &'a [Bytes]);

impl Input for Over<'_> {
    fn get(&self, name: &[u8]) -> Value {
        self.held(name).cloned().unwrap_or_else(|| self.1.get(name))
    }

    fn held(&self, name: &[u8]) -> Option<&Value> {
        self.0.get(name).filter(|_| self.2.iter().all(|it| it != name))
    }

    fn all(&self) -> Map {
        let mut all = self.1.all();
        all.extend(self.0.clone());
        all
    }

    fn beneath(&self) -> Option<&dyn Input> {
        Some(self.1)
    }
}

/// The names that an expression sees: those of the row so far, and else those of the input.
#[derive(Clone, Copy)]
struct Scope<'a> {
    row: Option<&'a Map>,
    input: &'a dyn Input,
}

/// One run of a statement.
pub(crate) struct Evaluation<'a> {
    /// Milliseconds since 1970.
    now: u64,
    budget: usize,
    payload_keys: Option<&'a [Bytes]>,
    /// The payload that was parsed last, and its JSON.
    payload: Option<(Bytes, Value)>,
    /// The results of a window that closes.
    pub(crate) aggregates: Vec<Value>,
    /// The [partial](crate::ast::Statement::partial) names of the row that is being made.
    pub(crate) partial: &'a [Bytes],
}

impl<'a> Evaluation<'a> {
    pub(crate) fn new(now: u64, payload_keys: Option<&'a [Bytes]>) -> Self {
        Self {
            now,
            budget: WORK_MAX,
            payload_keys,
            payload: None,
            aggregates: Vec::new(),
            partial: &[],
        }
    }

    pub(crate) fn allow_for(&mut self, element: &Value) -> Result<()> {
        let mut left = WORK_MAX;
        element.weigh(&mut left)?;
        self.budget =
            WORK_MAX.min(self.budget + WORK_PER_ROW + WORK_PER_ELEMENT * (WORK_MAX - left));
        Ok(())
    }

    /// Adds `fields` to `row`, from left to right.
    pub(crate) fn select(
        &mut self,
        fields: &[Field],
        input: &dyn Input,
        row: &mut Map,
    ) -> Result<Value> {
        let mut last = Value::Undefined;
        for field in fields {
            let Field::One(expr, path) = field else {
                let all = input.all();
                all.values().try_for_each(|value| value.weigh(&mut self.budget))?;
                row.extend(all);
                continue;
            };
            let scope = Scope { row: Some(row), input };
            last = self.weighed(expr, scope)?;
            if path.steps.is_empty() {
                row.insert(path.root.clone(), last.clone());
                continue;
            }
            let steps = path.steps.iter().map(|step| match step {
                Step::Index(index) => self.eval(index, scope),
                Step::Key(key) => Ok(key.clone().into()),
                Step::Slice(..) => Ok(Value::Undefined),
            });
            let steps: Vec<Value> = steps.collect::<Result<_>>()?;
            let place = row.entry(path.root.clone()).or_default();
            put(place, &steps, last.clone());
            place.weigh(&mut self.budget)?;
        }
        Ok(last)
    }

    /// Whether a condition holds. No condition does.
    pub(crate) fn holds(&mut self, condition: Option<&Expr>, input: &dyn Input) -> Result<bool> {
        condition.map_or(Ok(true), |it| self.is_true(it, Scope { row: None, input }))
    }

    /// The value that `expr` would have as a further field of `row`.
    pub(crate) fn value(&mut self, expr: &Expr, row: &Map, input: &dyn Input) -> Result<Value> {
        self.weighed(expr, Scope { row: Some(row), input })
    }

    fn weighed(&mut self, expr: &Expr, scope: Scope<'_>) -> Result<Value> {
        let value = self.eval(expr, scope)?;
        value.weigh(&mut self.budget)?;
        Ok(value)
    }

    fn is_true(&mut self, expr: &Expr, scope: Scope<'_>) -> Result<bool> {
        Ok(self.eval(expr, scope)? == Value::Bool(true))
    }

    fn eval(&mut self, expr: &Expr, scope: Scope<'_>) -> Result<Value> {
        spend(&mut self.budget, 16)?;
        match expr {
            Expr::Literal(value) => Ok(value.clone()),
            Expr::Path(path) => self.path(path, scope),
            Expr::Aggregate(number) => {
                Ok(self.aggregates.get(*number).cloned().unwrap_or_default())
            }
            Expr::Array(items) => items.iter().map(|item| self.weighed(item, scope)).collect(),
            Expr::Call(function, arguments, prepared) => {
                let arguments = arguments.iter().map(|argument| self.weighed(argument, scope));
                let arguments: Vec<Value> = arguments.collect::<Result<_>>()?;
                let call = Call {
                    arguments: &arguments,
                    prepared: prepared.as_ref(),
                    // EMQX's functions of the message see it in fields, and not in conditions.
                    message: scope.row.map(|_| scope.input),
                    now: self.now,
                    budget: self.budget.into(),
                    read: 0.into(),
                };
                let value = (function.run)(&call).map_err(|it| format!("{}: {it}", function.name));
                self.budget = call.budget.get();
                value
            }
            Expr::Binary(operator, sides) => {
                let (left, right) =
                    (self.weighed(&sides[0], scope)?, self.weighed(&sides[1], scope)?);
                operators::apply(*operator, &left, &right, &mut self.budget)
            }
            Expr::Not(inner) => Ok((!self.is_true(inner, scope)?).into()),
            Expr::And(all) => Ok((!self.has_one(false, all, scope)?).into()),
            Expr::Or(any) => Ok(self.has_one(true, any, scope)?.into()),
            Expr::In(subject, items) => {
                let subject = self.weighed(subject, scope)?;
                for item in items {
                    if operators::order(&self.weighed(item, scope)?, &subject).is_eq() {
                        return Ok(true.into());
                    }
                }
                Ok(false.into())
            }
            Expr::Case(case) => self.case(case, scope),
        }
    }

    /// Whether one of the conditions has this outcome. Later ones are not evaluated.
    fn has_one(&mut self, outcome: bool, conditions: &[Expr], scope: Scope<'_>) -> Result<bool> {
        for condition in conditions {
            if self.is_true(condition, scope)? == outcome {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn case(&mut self, case: &Case, scope: Scope<'_>) -> Result<Value> {
        let subject =
            case.subject.as_ref().map_or(Ok(true.into()), |it| self.weighed(it, scope))?;
        for (when, then) in &case.branches {
            if self.weighed(when, scope)? == subject {
                return self.eval(then, scope);
            }
        }
        self.eval(&case.otherwise, scope)
    }

    fn path(&mut self, path: &Path, scope: Scope<'_>) -> Result<Value> {
        if let Some(root) = scope.row.and_then(|row| row.get(&path.root))
            && !self.partial.contains(&path.root)
        {
            let value = self.walk(root.clone(), path, scope)?;
            if value != Value::Undefined {
                return Ok(value);
            }
        }
        let mut input = scope.input;
        // Most paths are keys of maps, and need no copy of what lies on their way.
        if let Some(value) = input.held(&path.root).and_then(|root| at_keys(root, &path.steps)) {
            return Ok(value.clone());
        }
        let mut root = input.get(&path.root);
        let mut value = self.walk(root.clone(), path, scope)?;
        // `SELECT 1 AS payload.a` makes a map with one field, which must not hide the others.
        while let (Value::Undefined, Value::Map(_), Some(next)) = (&value, &root, input.beneath()) {
            (input, root) = (next, next.get(&path.root));
            // A map that was decoded from a binary payload may have taken its name.
            value = self.walk(root.clone(), path, scope).unwrap_or_default();
        }
        Ok(value)
    }

    fn walk(&mut self, mut value: Value, path: &Path, scope: Scope<'_>) -> Result<Value> {
        if let (Value::Str(bytes), false) = (&value, path.steps.is_empty())
            && path.root == "payload"
        {
            value = self.parsed_payload(bytes)?;
        }
        for step in &path.steps {
            if let Value::Str(text) = &value {
                spend(&mut self.budget, text.len())?;
                value = value.as_json().unwrap_or_default();
            }
            let items = if let Value::Array(items) = &value { Some(&items[..]) } else { None };
            value = match (step, items) {
                (Step::Key(key), _) => value.field(key),
                (Step::Index(index), Some(items)) => {
                    let place = place_of(self.eval(index, scope)?.int()?, items.len());
                    place.map(|place| items[place].clone()).unwrap_or_default()
                }
                (Step::Slice(first, last), Some(items)) => {
                    spend(&mut self.budget, items.len())?;
                    let last = place_of((*last).min(items.len() as i128), items.len());
                    let range = place_of(*first, items.len()).zip(last);
                    let part = range.and_then(|(first, last)| items.get(first..=last));
                    part.unwrap_or_default().iter().cloned().collect()
                }
                (Step::Index(_) | Step::Slice(..), None) => Value::Undefined,
            };
        }
        Ok(value)
    }

    fn parsed_payload(&mut self, bytes: &Bytes) -> Result<Value> {
        if let Some((known, json)) = &self.payload
            && std::ptr::eq(&raw const **known, &raw const **bytes)
        {
            return Ok(json.clone());
        }
        spend(&mut self.budget, bytes.len())?;
        let json = codec::read_json(bytes, self.payload_keys, &mut Room::new());
        let json = json.map_err(|cause| format!("payload: {cause}"))?;
        self.payload = Some((bytes.clone(), json.clone()));
        Ok(json)
    }
}

/// The defined value that `steps` lead to, if all are keys of maps.
fn at_keys<'a>(root: &'a Value, steps: &[Step]) -> Option<&'a Value> {
    let found = steps.iter().try_fold(root, |value, step| match (value, step) {
        (Value::Map(map), Step::Key(key)) => map.get(key),
        _ => None,
    });
    found.filter(|it| !matches!(it, Value::Undefined))
}

/// The place of an index that counts from 1, or from -1 at the end.
fn place_of(index: i128, len: usize) -> Option<usize> {
    let place = if index < 0 { len as i128 + index } else { index - 1 };
    usize::try_from(place).ok().filter(|place| *place < len)
}

/// Sets what `steps` lead to: keys, and indexes. Makes the maps and arrays on the way.
pub(crate) fn put(place: &mut Value, steps: &[Value], value: Value) {
    let Some((step, rest)) = steps.split_first() else { return *place = value };
    let old = std::mem::take(place);
    let old = old.as_json().unwrap_or(old);
    *place = if let Value::Int(index) = step {
        let mut items =
            if let Value::Array(it) = old { Arc::unwrap_or_clone(it) } else { Vec::new() };
        let at = place_of(*index, items.len()).unwrap_or(items.len());
        items.resize(items.len().max(at + 1), Value::Undefined);
        put(&mut items[at], rest, value);
        Value::Array(Arc::new(items))
    } else {
        let mut map = if let Value::Map(it) = old { Arc::unwrap_or_clone(it) } else { Map::new() };
        put(map.entry(step.text()).or_default(), rest, value);
        map.into()
    };
}
