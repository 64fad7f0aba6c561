//! Splits SQL into tokens.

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

/// A place in a statement, in characters from 1. Fields without an alias are named after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) line: usize,
    pub(super) column: usize,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LexError {
    #[error("the quote {0} is not closed")]
    Quote(char),
    #[error("the comment is not closed")]
    Comment,
}

/// The tokens of a statement, and where each starts. The last is [`Lexeme::End`].
pub(super) fn lex(mut sql: &str) -> Result<Vec<(Lexeme, Location)>, (Location, LexError)> {
    let (mut all, mut at) = (Vec::new(), Location { line: 1, column: 1 });
    let mut follows_dot = false;
    while let Some(first) = sql.chars().next() {
        let (lexeme, length) = next(sql, first, follows_dot).map_err(|error| (at, error))?;
        all.extend(lexeme.map(|lexeme| (lexeme, at)));
        for ch in sql[..length].chars() {
            at = match ch {
                '\n' => Location { line: at.line + 1, column: 1 },
                _ => Location { column: at.column + 1, ..at },
            };
        }
        (sql, follows_dot) = (&sql[length..], first == '.');
    }
    all.push((Lexeme::End, at));
    Ok(all)
}

/// The token that `text` starts with, unless it is white space or a comment, and its bytes.
fn next(text: &str, first: char, follows_dot: bool) -> Result<(Option<Lexeme>, usize), LexError> {
    let token =
        |kind: fn(String) -> Lexeme, length| (Some(kind(text[..length].to_owned())), length);
    Ok(match (first, text.get(..2).unwrap_or_default()) {
        (_, "--") => (None, span(text, |ch| ch != '\n')),
        (_, "/*") => (None, text[2..].find("*/").ok_or(LexError::Comment)? + "/**/".len()),
        (_, "!=") => (Some(Lexeme::Symbol("<>".to_owned())), 2),
        (_, "<>" | "<=" | ">=" | "==" | "||") => token(Lexeme::Symbol, 2),
        ('\'' | '"' | '`', _) => {
            let (content, length) = unquote(text, first)?;
            (
                Some(if first == '\'' { Lexeme::Text(content) } else { Lexeme::Name(content) }),
                length,
            )
        }
        // Literals of other dialects are read whole, so that they are refused and not taken for
        // a field with an alias.
        (_, "x'" | "X'" | "n'" | "N'") => token(Lexeme::Symbol, 1 + unquote(&text[1..], '\'')?.1),
        (_, "0x") => token(Lexeme::Symbol, span(text, char::is_alphanumeric)),
        ('0'..='9', _) => {
            let (number, length) = token(Lexeme::Number, number_length(text, follows_dot));
            // Some dialects mark a long integer so.
            (number, length + usize::from(text[length..].starts_with('L')))
        }
        _ if first.is_whitespace() => (None, first.len_utf8()),
        _ if first.is_alphabetic() || first == '_' => {
            token(Lexeme::Word, span(text, |ch| ch.is_alphanumeric() || ch == '_'))
        }
        _ => token(Lexeme::Symbol, first.len_utf8()),
    })
}

/// The content of the quotes that `text` starts with, and the bytes read. Two quotes stand for one.
fn unquote(text: &str, quote: char) -> Result<(String, usize), LexError> {
    let (mut content, mut rest) = (String::new(), text);
    loop {
        let (piece, after) = rest[1..].split_once(quote).ok_or(LexError::Quote(quote))?;
        content.push_str(piece);
        if !after.starts_with(quote) {
            return Ok((content, text.len() - after.len()));
        }
        content.push(quote);
        rest = after;
    }
}

/// A dot without digits is not part of a number (`1..3`), and a key has no fraction (`a.1.2`).
fn number_length(text: &str, is_key: bool) -> usize {
    let digits_after = |at: usize, marks: &[&str]| {
        let end = |mark: &&str| {
            let digits = span(text[at..].strip_prefix(mark)?, |ch| ch.is_ascii_digit());
            (digits > 0).then_some(at + mark.len() + digits)
        };
        marks.iter().find_map(end)
    };
    let exponent = |at| digits_after(at, &["e", "E", "e+", "E+", "e-", "E-"]);
    let whole = span(text, |ch| ch.is_ascii_digit());
    if is_key || !text[whole..].starts_with('.') {
        return exponent(whole).unwrap_or(whole);
    }
    let fraction = digits_after(whole, &["."]);
    exponent(fraction.unwrap_or(whole + 1)).or(fraction).unwrap_or(whole)
}

/// The bytes at the start of `text` whose characters pass `test`.
fn span(text: &str, test: fn(char) -> bool) -> usize {
    text.find(|ch| !test(ch)).unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_split_into_tokens() {
        for (sql, wanted) in [
            ("list[1]._id", "list [ #1 ] . _id"),
            ("a.1.2 [1..-3]", "a . #1 . #2 [ #1 . . - #3 ]"),
            ("1.5e-3 2.E1 7L 1else 0x1F x'41'", "#1.5e-3 #2.E1 #7 #1 else 0x1F x'41'"),
            ("a.e'b'", "a . e (b)"),
            ("a!=-1<=b=~größe", "a <> - #1 <= b = ~ größe"),
            (r#"'it''s\' '' "a""b" `c`"#, r#"(it's\) () {a"b} {c}"#),
            ("a -- b\r\n/*/ c */\u{a0}d", "a d"),
        ] {
            let shown = lex(sql).unwrap().into_iter().map(|(lexeme, _)| match lexeme {
                Lexeme::Word(it) | Lexeme::Symbol(it) => it,
                Lexeme::Number(it) => format!("#{it}"),
                Lexeme::Text(it) => format!("({it})"),
                Lexeme::Name(it) => format!("{{{it}}}"),
                Lexeme::End => String::new(),
            });
            assert_eq!(shown.collect::<Vec<_>>().join(" ").trim_end(), wanted);
        }
    }

    #[test]
    fn what_is_not_closed_is_reported_where_it_opens() {
        let at = Location { line: 2, column: 3 };
        assert_eq!(lex("a\r\nü 'b''"), Err((at, LexError::Quote('\''))));
        assert_eq!(lex("a\nb /* c"), Err((at, LexError::Comment)));
    }
}
