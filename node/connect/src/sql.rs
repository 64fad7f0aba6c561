//! Turns SQL with `${…}` placeholders into a statement with parameters.

/// Why SQL cannot become a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SqlError {
    /// A `${` has no `}`.
    #[error("a placeholder is not closed")]
    Unclosed,
    /// A string literal has a placeholder and more.
    #[error("a placeholder is a parameter, and cannot be part of a string")]
    InString,
}

/// Replaces the placeholders by `marker(1)`, `marker(2)` and so on, and drops quotes around them.
///
/// # Errors
/// A placeholder cannot be a parameter.
pub fn with_parameters(sql: &str, marker: fn(usize) -> String) -> Result<String, SqlError> {
    let (mut text, mut count, mut is_quoted) = (String::new(), 0, false);
    for piece in verge_model::template::split(sql) {
        let (mut before, name) = piece.map_err(|_| SqlError::Unclosed)?;
        if is_quoted {
            let rest = before.strip_prefix('\'').filter(|rest| !rest.starts_with('\''));
            before = rest.ok_or(SqlError::InString)?;
        }
        text.push_str(before);
        is_quoted = name.is_some() && text.matches('\'').count() % 2 == 1;
        if is_quoted && (text.pop() != Some('\'') || text.ends_with('\'')) {
            return Err(SqlError::InString);
        }
        if name.is_some() {
            count += 1;
            text.push_str(&marker(count));
        }
    }
    if is_quoted { Err(SqlError::InString) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_become_parameters_with_or_without_quotes() {
        let statement = |sql| with_parameters(sql, |number| format!("${number}"));
        let made = statement("SELECT 'a${$}' WHERE u = '${username}' OR c = ${clientid}");
        assert_eq!(made.unwrap(), "SELECT 'a$' WHERE u = $1 OR c = $2");
        for sql in ["'%${a}'", "'${a}%'", "'${a}${b}'", "'it''${a}'", "'${a}''s'", "'${a}"] {
            assert_eq!(statement(sql), Err(SqlError::InString), "{sql}");
        }
        assert_eq!(statement("${a"), Err(SqlError::Unclosed));
    }
}
