//! Reads a statement's tokens one at a time.

use super::lexer::{Lexeme, Location, lex};
use crate::Result;

/// Words that are no field names unless they are quoted.
const RESERVED: [&str; 16] = [
    "SELECT", "FOREACH", "DO", "INCASE", "FROM", "WHERE", "AS", "CASE", "WHEN", "THEN", "ELSE",
    "END", "AND", "OR", "NOT", "IN",
];

pub(super) struct Tokens {
    /// The last is [`Lexeme::End`].
    all: Vec<(Lexeme, Location)>,
    at: usize,
}

impl Tokens {
    pub(super) fn of(sql: &str) -> Result<Self> {
        let all = lex(sql).map_err(|(location, error)| at(location, &error.to_string()))?;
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
