//! Splits SQL into tokens with `sqlparser`, and reads them one at a time.

use sqlparser::dialect::Dialect;
use sqlparser::tokenizer::{Location, Token, Tokenizer};

use crate::Result;

/// Words that are no field names unless they are quoted.
const RESERVED: [&str; 16] = [
    "SELECT", "FOREACH", "DO", "INCASE", "FROM", "WHERE", "AS", "CASE", "WHEN", "THEN", "ELSE",
    "END", "AND", "OR", "NOT", "IN",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Lexeme {
    Word(String),
    /// In double quotes.
    Name(String),
    /// In single quotes.
    Text(String),
    Number(String),
    Symbol(String),
    End,
}

#[derive(Debug)]
struct RuleDialect;

impl Dialect for RuleDialect {
    fn is_identifier_start(&self, ch: char) -> bool {
        ch.is_alphabetic() || ch == '_'
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        ch.is_alphanumeric() || ch == '_'
    }
}

pub(super) struct Tokens {
    /// The last is [`Lexeme::End`].
    all: Vec<(Lexeme, Location)>,
    at: usize,
}

impl Tokens {
    pub(super) fn of(sql: &str) -> Result<Self> {
        let tokens = Tokenizer::new(&RuleDialect, sql).tokenize_with_location();
        let tokens = tokens.map_err(|error| at(error.location, &error.message))?;
        let end = tokens.last().map_or(Location::new(1, 1), |token| token.span.end);
        let mut all: Vec<(Lexeme, Location)> = Vec::new();
        for token in tokens {
            let lexeme = match token.token {
                Token::Whitespace(_) => continue,
                Token::Word(word) if word.quote_style.is_some() => Lexeme::Name(word.value),
                Token::Word(word) => Lexeme::Word(word.value),
                Token::SingleQuotedString(text) => Lexeme::Text(text),
                Token::Number(digits, _) => Lexeme::Number(digits),
                other => Lexeme::Symbol(other.to_string()),
            };
            split_dots(lexeme, |lexeme| all.push((lexeme, token.span.start)));
        }
        all.push((Lexeme::End, end));
        Ok(Self { all, at: 0 })
    }

    pub(super) fn peek(&self) -> &Lexeme {
        self.peek_nth(0)
    }

    pub(super) fn peek_nth(&self, count: usize) -> &Lexeme {
        self.all.get(self.at + count).map_or(&Lexeme::End, |(lexeme, _)| lexeme)
    }

    pub(super) fn advance(&mut self) {
        self.at = (self.at + 1).min(self.all.len() - 1);
    }

    /// Whether the token `count` places ahead is this keyword or symbol.
    pub(super) fn is_nth(&self, count: usize, wanted: &str) -> bool {
        matches!(self.peek_nth(count), Lexeme::Word(it) | Lexeme::Symbol(it) if it.eq_ignore_ascii_case(wanted))
    }

    /// Consumes these keywords or symbols, if they come next.
    pub(super) fn take(&mut self, wanted: &[&str]) -> bool {
        let is_next = wanted.iter().enumerate().all(|(count, it)| self.is_nth(count, it));
        self.at += if is_next { wanted.len() } else { 0 };
        is_next
    }

    pub(super) fn expect(&mut self, wanted: &str) -> Result<()> {
        if self.take(&[wanted]) { Ok(()) } else { self.expected(&format!("'{wanted}'")) }
    }

    /// Consumes a name that is quoted or not reserved.
    pub(super) fn take_name(&mut self) -> Option<String> {
        let name = match self.peek() {
            Lexeme::Word(word) if RESERVED.iter().any(|it| it.eq_ignore_ascii_case(word)) => None,
            Lexeme::Word(name) | Lexeme::Name(name) => Some(name.clone()),
            _ => None,
        };
        name.inspect(|_| self.advance())
    }

    pub(super) fn expected<T>(&self, what: &str) -> Result<T> {
        let found = match self.peek() {
            Lexeme::Word(it) | Lexeme::Number(it) | Lexeme::Symbol(it) => {
                format!("'{}'", it.escape_debug())
            }
            Lexeme::Name(_) | Lexeme::Text(_) => "a quoted text".to_owned(),
            Lexeme::End => "the end".to_owned(),
        };
        Err(at(self.location(), &format!("expected {what}, found {found}")))
    }

    pub(super) fn location(&self) -> Location {
        self.all[self.at].1
    }
}

pub(super) fn at(location: Location, message: &str) -> String {
    format!("line {}, column {}: {message}", location.line, location.column)
}

/// Standard SQL reads `1..3` as the numbers `1.` and `.3`, and `a.1` as `a` and `.1`.
fn split_dots(lexeme: Lexeme, mut push: impl FnMut(Lexeme)) {
    let dot = || Lexeme::Symbol(".".to_owned());
    let Lexeme::Number(digits) = &lexeme else { return push(lexeme) };
    if let Some(rest) = digits.strip_prefix('.') {
        push(dot());
        push(Lexeme::Number(rest.to_owned()));
    } else if let Some(rest) = digits.strip_suffix('.') {
        push(Lexeme::Number(rest.to_owned()));
        push(dot());
    } else {
        push(lexeme);
    }
}
