//! Parses expressions. From loosest to tightest: OR, AND, NOT, comparisons, `+ -`, `* / div mod`.

use super::Parser;
use super::lexer::Lexeme;
use super::tokens::at;
use crate::ast::{Case, Expr, Operator, Path, Step};
use crate::value::Value;
use crate::window::Aggregate;
use crate::{Result, functions};

/// Deepest nesting of an expression. Each operator of a chain and each step of a path is a level.
const DEPTH_MAX: usize = 64;

/// Most elements of a literal range.
const RANGE_MAX: i128 = 1_000;

type Operators = &'static [(&'static [&'static str], Operator)];

const COMPARISONS: Operators = &[
    (&["=", "~"], Operator::MatchesFilter),
    (&["="], Operator::Equal),
    (&["<>"], Operator::NotEqual),
    (&["<"], Operator::Less),
    (&["<="], Operator::LessOrEqual),
    (&[">"], Operator::Greater),
    (&[">="], Operator::GreaterOrEqual),
];
const SUMS: Operators = &[(&["+"], Operator::Add), (&["-"], Operator::Subtract)];
const PRODUCTS: Operators = &[
    (&["*"], Operator::Multiply),
    (&["/"], Operator::Divide),
    (&["div"], Operator::Div),
    (&["mod"], Operator::Mod),
];

fn binary(operator: Operator, left: Expr, right: Expr) -> Expr {
    Expr::Binary(operator, Box::new([left, right]))
}

impl Parser<'_> {
    pub(super) fn expr(&mut self) -> Result<Expr> {
        self.nested(|this| {
            this.joined("OR", Expr::Or, |this| this.joined("AND", Expr::And, Self::negation))
        })
    }

    /// The steps of a path behind its first name.
    pub(super) fn steps(&mut self) -> Result<Vec<Step>> {
        self.nested(|this| {
            let mut steps = Vec::new();
            while let Some(step) = this.step()? {
                this.deepen()?;
                steps.push(step);
            }
            Ok(steps)
        })
    }

    fn step(&mut self) -> Result<Option<Step>> {
        if self.tokens.take(&["["]) {
            let step = match self.range()? {
                Some((first, last)) => Step::Slice(first, last),
                None => Step::Index(Box::new(self.expr()?)),
            };
            return self.tokens.expect("]").map(|()| Some(step));
        }
        if !self.tokens.take(&["."]) {
            return Ok(None);
        }
        let (Lexeme::Word(key) | Lexeme::Name(key) | Lexeme::Text(key) | Lexeme::Number(key)) =
            self.tokens.peek().clone()
        else {
            return self.tokens.expected("a key");
        };
        self.tokens.advance();
        Ok(Some(Step::Key(key.into())))
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let depth = self.depth;
        let parsed = self.deepen().and_then(|()| parse(self));
        self.depth = depth;
        parsed
    }

    fn deepen(&mut self) -> Result<()> {
        self.depth += 1;
        let refusal = || at(self.tokens.location(), &format!("nested more than {DEPTH_MAX} deep"));
        if self.depth > DEPTH_MAX { Err(refusal()) } else { Ok(()) }
    }

    fn joined(
        &mut self,
        keyword: &str,
        join: fn(Vec<Expr>) -> Expr,
        operand: fn(&mut Self) -> Result<Expr>,
    ) -> Result<Expr> {
        let mut operands = vec![operand(self)?];
        while self.tokens.take(&[keyword]) {
            operands.push(operand(self)?);
        }
        Ok(if operands.len() == 1 { operands.swap_remove(0) } else { join(operands) })
    }

    fn negation(&mut self) -> Result<Expr> {
        if self.tokens.take(&["NOT"]) {
            return Ok(Expr::Not(Box::new(self.nested(Self::negation)?)));
        }
        self.comparison()
    }

    fn comparison(&mut self) -> Result<Expr> {
        let left = self.sum()?;
        if let Some(operator) = self.operator(COMPARISONS) {
            let test = match operator {
                Operator::Equal => Some("is_null_var"),
                Operator::NotEqual => Some("is_not_null_var"),
                _ => None,
            };
            let is_name = !["(", ".", "["].iter().any(|next| self.tokens.is_nth(1, next));
            if let (Lexeme::Name(name), true) = (self.tokens.peek(), is_name) {
                self.quoted.push(name.clone());
            }
            return match test.filter(|_| is_name && self.tokens.take(&["NULL"])) {
                Some(function) => functions::call(function, vec![left], self.schemas),
                None => self.sum().map(|right| self.checked(binary(operator, left, right))),
            };
        }
        for (words, function) in
            [(&["IS", "NULL"][..], "is_null_var"), (&["IS", "NOT", "NULL"], "is_not_null_var")]
        {
            if self.tokens.take(words) {
                return functions::call(function, vec![left], self.schemas);
            }
        }
        let is_negated = self.tokens.take(&["NOT"]);
        let test = if self.tokens.take(&["IN", "("]) {
            Expr::In(Box::new(left), self.until(")")?)
        } else if self.tokens.take(&["LIKE"]) {
            binary(Operator::Like, left, self.sum()?)
        } else if self.tokens.take(&["BETWEEN"]) {
            let (low, (), high) = (self.sum()?, self.tokens.expect("AND")?, self.sum()?);
            return Ok(self.between([left, low, high], is_negated));
        } else if is_negated {
            return self.tokens.expected("IN, LIKE or BETWEEN");
        } else {
            return Ok(left);
        };
        Ok(if is_negated { Expr::Not(Box::new(test)) } else { test })
    }

    fn sum(&mut self) -> Result<Expr> {
        self.chain(SUMS, |this| this.chain(PRODUCTS, Self::operand))
    }

    fn chain(
        &mut self,
        operators: Operators,
        operand: fn(&mut Self) -> Result<Expr>,
    ) -> Result<Expr> {
        let (depth, mut left) = (self.depth, operand(self)?);
        while let Some(operator) = self.operator(operators) {
            self.deepen()?;
            let right = operand(self)?;
            left = self.checked(binary(operator, left, right));
        }
        self.depth = depth;
        Ok(left)
    }

    fn operator(&mut self, operators: Operators) -> Option<Operator> {
        operators.iter().find(|(words, _)| self.tokens.take(words)).map(|(_, operator)| *operator)
    }

    fn operand(&mut self) -> Result<Expr> {
        if let Some(sign) = self.operator(SUMS) {
            return Ok(binary(sign, Expr::Literal(Value::Int(0)), self.nested(Self::operand)?));
        } else if self.tokens.take(&["("]) {
            let inner = self.expr()?;
            return self.tokens.expect(")").map(|()| inner);
        } else if self.tokens.take(&["["]) {
            return self.array();
        } else if self.tokens.take(&["CASE"]) {
            return self.case();
        }
        let value = match self.tokens.peek() {
            Lexeme::Text(text) => text.as_str().into(),
            Lexeme::Number(digits) => {
                Value::number_of(digits.as_bytes()).or_else(|_| self.tokens.expected("a number"))?
            }
            Lexeme::Word(_) if self.tokens.is_nth(0, "true") => true.into(),
            Lexeme::Word(_) if self.tokens.is_nth(0, "false") => false.into(),
            _ => return self.named(),
        };
        self.tokens.advance();
        Ok(Expr::Literal(value))
    }

    /// A call or a path.
    fn named(&mut self) -> Result<Expr> {
        let start = self.tokens.location();
        let Some(name) = self.tokens.take_name() else {
            return self.tokens.expected("an expression");
        };
        if self.tokens.take(&["("]) {
            if let Some(aggregate) = self.aggregate(&name)? {
                return Ok(aggregate);
            }
            let arguments = self.until(")")?;
            let call = functions::call(&name, arguments, self.schemas);
            return call.map(|call| self.checked(call)).map_err(|cause| at(start, &cause));
        }
        let path = Path { root: name.into(), steps: self.steps()? };
        self.is_closing |= self.closing_names.contains(&path.root);
        match (path.steps.first(), &mut self.payload_keys) {
            (Some(Step::Key(key)), Some(keys)) if path.root == "payload" => keys.push(key.clone()),
            (Some(_), keys) if path.root == "payload" => *keys = None,
            _ => {}
        }
        Ok(self.checked(Expr::Path(path)))
    }

    fn aggregate(&mut self, name: &str) -> Result<Option<Expr>> {
        let Some(kind) = Aggregate::named(name) else { return Ok(None) };
        let Some(mut aggregates) = self.aggregates.take() else { return Ok(None) };
        let counts_all = kind == Aggregate::Count && self.tokens.take(&["*"]);
        aggregates.push((kind, if counts_all { Expr::Literal(true.into()) } else { self.expr()? }));
        self.tokens.expect(")")?;
        let number = aggregates.len() - 1;
        (self.aggregates, self.is_closing) = (Some(aggregates), true);
        Ok(Some(Expr::Aggregate(number)))
    }

    fn array(&mut self) -> Result<Expr> {
        match self.range()? {
            None => self.until("]").map(Expr::Array),
            Some((first, last)) if last - first < RANGE_MAX => {
                self.tokens.expect("]").map(|()| Expr::Literal((first..=last).collect()))
            }
            Some(_) => self.tokens.expected(&format!("a range of at most {RANGE_MAX} numbers")),
        }
    }

    /// `first..last`, if that comes next.
    fn range(&mut self) -> Result<Option<(i128, i128)>> {
        let dots = 1 + usize::from(self.tokens.is_nth(0, "-"));
        if !(self.tokens.is_nth(dots, ".") && self.tokens.is_nth(dots + 1, ".")) {
            return Ok(None);
        }
        let (first, _, last) = (self.integer()?, self.tokens.take(&[".", "."]), self.integer()?);
        Ok(Some((first, last)))
    }

    fn integer(&mut self) -> Result<i128> {
        let sign = if self.tokens.take(&["-"]) { -1 } else { 1 };
        if let Lexeme::Number(digits) = self.tokens.peek()
            && let Ok(number) = digits.parse::<u64>()
        {
            self.tokens.advance();
            return Ok(sign * i128::from(number));
        }
        self.tokens.expected("an integer")
    }

    fn case(&mut self) -> Result<Expr> {
        let subject = (!self.tokens.is_nth(0, "WHEN")).then(|| self.expr()).transpose()?;
        let mut branches = Vec::new();
        while branches.is_empty() || self.tokens.is_nth(0, "WHEN") {
            let ((), when) = (self.tokens.expect("WHEN")?, self.expr()?);
            let ((), then) = (self.tokens.expect("THEN")?, self.expr()?);
            branches.push((when, then));
        }
        let otherwise = self.clause("ELSE")?.unwrap_or(Expr::Literal(Value::Undefined));
        self.tokens.expect("END")?;
        Ok(Expr::Case(Box::new(Case { subject, branches, otherwise })))
    }

    /// Expressions up to a closing bracket.
    fn until(&mut self, bracket: &str) -> Result<Vec<Expr>> {
        let items =
            if self.tokens.is_nth(0, bracket) { Vec::new() } else { self.list(Self::expr)? };
        self.tokens.expect(bracket).map(|()| items)
    }
}
