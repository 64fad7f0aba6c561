//! The syntax of `${name}` placeholders. Each kind of template decides what the names mean.

/// The error for a `${` without its `}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a placeholder is not closed")]
pub struct Unclosed<'a> {
    /// The text after the last whole placeholder.
    pub rest: &'a str,
}

/// Splits a template into literal texts, each with the name of the placeholder that follows it.
///
/// `${$}` is a literal dollar, and ends its text.
pub fn split(mut rest: &str) -> impl Iterator<Item = Result<(&str, Option<&str>), Unclosed<'_>>> {
    std::iter::from_fn(move || {
        let text = Some(std::mem::take(&mut rest)).filter(|text| !text.is_empty())?;
        let Some((before, after)) = text.split_once("${") else { return Some(Ok((text, None))) };
        let Some((name, after)) = after.split_once('}') else {
            return Some(Err(Unclosed { rest: text }));
        };
        rest = after;
        Some(Ok(if name == "$" { (&text[..=before.len()], None) } else { (before, Some(name)) }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_alternate_with_names() {
        let pieces: Result<Vec<_>, _> = split("$a/${b}${}ü${$}{c}").collect();
        assert_eq!(
            pieces.unwrap(),
            [("$a/", Some("b")), ("", Some("")), ("ü$", None), ("{c}", None)]
        );
        assert_eq!(split("").count(), 0);
    }

    #[test]
    fn an_open_placeholder_is_the_last_item() {
        let pieces: Vec<_> = split("${a}/${b").collect();
        assert_eq!(pieces, [Ok(("", Some("a"))), Err(Unclosed { rest: "/${b" })]);
    }
}
