//! Finds constants and names that cannot work. They are not refused, because stored rules may have them.

use super::{MESSAGE_FIELDS, Parser};
use crate::ast::{Expr, Field, Operator, Statement, Step};
use crate::event::Event;
use crate::value::Value;
use crate::window::CLOSING_FIELDS;
use crate::{functions, operators};

impl Parser<'_> {
    /// Looks at the outermost operation of an expression that was just parsed.
    pub(super) fn checked(&mut self, expr: Expr) -> Expr {
        let doubt = match &expr {
            Expr::Binary(operator, sides) => of_operand(*operator, &sides[1]),
            Expr::Call(function, arguments, None) => {
                let arguments = Vec::from_iter(arguments.iter().map(constant));
                function.failure_for(&arguments, &mut self.budget)
            }
            Expr::Path(path) => {
                self.roots.push(String::from_utf8_lossy(&path.root).into_owned());
                let is_zero = |step: &Step| matches!(step, Step::Index(index) if constant(index) == Some(Value::Int(0)));
                path.steps.iter().any(is_zero).then(|| "indexes count from 1".to_owned())
            }
            _ => None,
        };
        self.doubts.extend(doubt);
        expr
    }

    /// `BETWEEN`, or with `is_negated` `NOT BETWEEN`. Both are false for a value of another type.
    pub(super) fn between(&mut self, operands: [Expr; 3], is_negated: bool) -> Expr {
        if let [_, Some(low), Some(high)] = operands.each_ref().map(constant)
            && operators::compare(&low, &high).is_ok_and(|order| order.is_some_and(|by| by.is_gt()))
        {
            self.doubts.push("BETWEEN takes the lower bound first".to_owned());
        }
        let function = if is_negated { &functions::OUTSIDE } else { &functions::BETWEEN };
        Expr::Call(function, operands.into(), None)
    }

    /// All doubts of a statement that is parsed.
    pub(super) fn take_doubts(&mut self, statement: &Statement) -> Vec<String> {
        let texts = self.quoted.iter().filter(|name| !statement.has_field(name));
        self.doubts.extend(texts.map(|name| {
            format!("\"{name}\" is the name of a field that no input has: write text as '{name}'")
        }));
        // Events have further fields.
        if !statement.filters.iter().any(|filter| Event::is_topic(filter)) {
            self.roots.retain(|name| !(is_nothing(name) || self.quoted.contains(name)));
            let unknown = self.roots.iter().filter(|name| !statement.has_field(name));
            self.doubts.extend(unknown.map(|name| format!("no message has the field {name:?}")));
        }
        for filter in &statement.filters {
            if filter.starts_with("$delayed/") {
                self.doubts.push(format!("{filter:?}: a delayed message comes without the prefix"));
            } else if filter.contains("${") {
                self.doubts.push(format!("{filter:?}: FROM has no placeholders"));
            }
        }
        self.doubts.drain(..).map(|doubt| format!("sql: {doubt}")).collect()
    }
}

/// Names that are written for a missing value.
fn is_nothing(name: &str) -> bool {
    name.eq_ignore_ascii_case("null") || name == "undefined"
}

fn of_operand(operator: Operator, right: &Expr) -> Option<String> {
    use Operator::{Div, Divide, Greater, GreaterOrEqual, Less, LessOrEqual, MatchesFilter, Mod};
    match (operator, right) {
        (MatchesFilter, Expr::Literal(filter)) => {
            let filter = filter.str().ok()?;
            let cause = verge_mqtt_proto::TopicFilter::parse(filter).err()?;
            Some(format!("'{filter}' is no topic filter: {cause}"))
        }
        (Divide | Div | Mod, Expr::Literal(Value::Int(0))) => Some("division by zero".to_owned()),
        (Less | LessOrEqual | Greater | GreaterOrEqual, Expr::Path(path)) => {
            let is_null = str::from_utf8(&path.root).is_ok_and(is_nothing);
            is_null.then(|| "null has no order: use IS NULL".to_owned())
        }
        _ => None,
    }
}

/// The value of a literal, with its sign, or of an array of such.
fn constant(expr: &Expr) -> Option<Value> {
    match expr {
        Expr::Literal(value) => Some(value.clone()),
        Expr::Array(items) => items.iter().map(constant).collect(),
        Expr::Binary(Operator::Subtract, sides) => {
            let (left, right) = (constant(&sides[0])?, constant(&sides[1])?);
            operators::apply(Operator::Subtract, &left, &right, &mut 0).ok()
        }
        _ => None,
    }
}

impl Statement {
    /// Whether a message has a field of this name, or the statement makes one.
    fn has_field(&self, name: &str) -> bool {
        let of_each = self.each.iter().flat_map(|each| &each.fields);
        let mut made = self
            .fields
            .iter()
            .chain(of_each)
            .chain(self.window.iter().flat_map(|window| &window.fields));
        let is_made = |field: &Field| match field {
            Field::One(Expr::Path(from), _) if from.root == name => false,
            Field::One(_, path) => path.root == name,
            Field::All => false,
        };
        MESSAGE_FIELDS.split_whitespace().chain(CLOSING_FIELDS).any(|field| field == name)
            || self.each.as_ref().is_some_and(|each| each.item == name)
            || made.any(is_made)
    }
}
