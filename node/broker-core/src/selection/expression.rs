//! The expression after a filter's `?`, which tests a message's user properties. The syntax is EMQX's.

use std::cmp::Ordering;

use verge_mqtt_proto::message::Message;

/// Most bytes of an expression.
const EXPRESSION_BYTES_MAX: usize = 256;

/// Most clauses of an expression.
const CLAUSES_MAX: usize = 8;

const OPERATORS: [char; 3] = ['=', '<', '>'];

/// Clauses that must all hold.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Expression {
    text: Box<str>,
    clauses: Box<[Clause]>,
}

#[derive(Debug, Clone, PartialEq)]
struct Clause {
    key: Box<str>,
    test: Test,
}

#[derive(Debug, Clone, PartialEq)]
enum Test {
    Equals(Box<str>),
    Number { side: Ordering, may_equal: bool, bound: f64 },
}

/// Why a text is no expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExpressionError {
    #[error("it has more than {CLAUSES_MAX} clauses or {EXPRESSION_BYTES_MAX} bytes")]
    TooLong,
    #[error("a clause is not KEY, one operator and VALUE")]
    Clause,
    #[error("only a number can follow < or >")]
    Number,
}

impl Expression {
    pub(crate) fn parse(text: &str) -> Result<Self, ExpressionError> {
        if text.len() > EXPRESSION_BYTES_MAX || text.split('&').count() > CLAUSES_MAX {
            return Err(ExpressionError::TooLong);
        }
        let clauses = text.split('&').map(Clause::parse).collect::<Result<_, _>>()?;
        Ok(Self { text: text.into(), clauses })
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn holds(&self, message: &Message) -> bool {
        let properties = &message.properties.user_properties;
        let holds = |Clause { key, test }: &Clause| {
            properties.iter().any(|(name, value)| name == key && test.holds(value))
        };
        self.clauses.iter().all(holds)
    }
}

impl Clause {
    fn parse(text: &str) -> Result<Self, ExpressionError> {
        let (key, rest) = text.split_at(text.find(OPERATORS).ok_or(ExpressionError::Clause)?);
        let (operator, value) =
            rest.split_at(if rest.starts_with("<=") || rest.starts_with(">=") { 2 } else { 1 });
        let (key, value) = (key.trim(), value.trim());
        if key.is_empty() || value.is_empty() || value.contains(OPERATORS) {
            return Err(ExpressionError::Clause);
        }
        let test = match operator {
            "=" => Test::Equals(value.into()),
            _ => Test::Number {
                side: if operator.starts_with('<') { Ordering::Less } else { Ordering::Greater },
                may_equal: operator.ends_with('='),
                bound: number(value).ok_or(ExpressionError::Number)?,
            },
        };
        Ok(Self { key: key.into(), test })
    }
}

impl Test {
    fn holds(&self, value: &str) -> bool {
        match self {
            Self::Equals(wanted) => **wanted == *value,
            Self::Number { side, may_equal, bound } => {
                let order = number(value).and_then(|value| value.partial_cmp(bound));
                order.is_some_and(|order| order == *side || *may_equal && order.is_eq())
            }
        }
    }
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_expressions_are_refused() {
        let (nine, long) = (["a=1"; 9].join("&"), format!("a={}", "x".repeat(255)));
        let all = [
            "", "a=1&", "a", "=1", "a= ", "a=1=2", "a==1", "a=>1", "a>x", "a<NaN", "a<inf",
            "a>1e999",
        ];
        for text in all.into_iter().chain([&*nine, &*long]) {
            assert!(Expression::parse(text).is_err(), "{text}");
        }
        assert!(Expression::parse(&nine[4..]).is_ok() && Expression::parse(&long[..256]).is_ok());
    }

    #[test]
    fn text_is_compared_as_text_and_numbers_as_numbers() {
        let holds = |clause, value| Clause::parse(clause).unwrap().test.holds(value);
        assert!(holds(" a = x y ", "x y") && !holds("a=1", "1.0"));
        assert_eq!(
            ["9", "10.0", "1e2", "x", "NaN"].map(|it| holds("a>=10", it)),
            [false, true, true, false, false]
        );
        assert_eq!(["-1", "-0", "-inf"].map(|it| holds("a<0", it)), [true, false, false]);
    }
}
