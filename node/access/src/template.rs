//! Text with `${name}` placeholders. Values are inserted once and never parsed.

use std::borrow::Cow;

use verge_model::principal::is_valid_part;

use crate::client::{ATTRIBUTE_PREFIX, Client, PLACEHOLDERS};

/// A parsed template.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Template(Vec<Part>);

/// A part of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// Literal text.
    Text(String),
    /// The name of a placeholder.
    Value(String),
}

impl Template {
    /// Parses text that may use a client's placeholders and those in `extra`. `${$}` is a dollar.
    ///
    /// # Errors
    /// A placeholder is unknown or not closed.
    pub fn parse(text: &str, extra: &[&str]) -> Result<Self, String> {
        let mut parts = Vec::new();
        for piece in verge_model::template::split(text) {
            let (before, name) = piece.map_err(|error| error.to_string())?;
            parts.push(Part::Text(before.to_owned()));
            let Some(name) = name else { continue };
            if PLACEHOLDERS.contains(&name)
                || extra.contains(&name)
                || name.starts_with(ATTRIBUTE_PREFIX)
            {
                parts.push(Part::Value(name.to_owned()));
            } else {
                let known = [PLACEHOLDERS, extra].concat().join(", ");
                return Err(format!("unknown placeholder {name:?}: use one of {known}"));
            }
        }
        Ok(Self::of_parts(parts))
    }

    /// A template of these parts.
    #[must_use]
    pub fn of_parts(mut parts: Vec<Part>) -> Self {
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Self(parts)
    }

    /// The parts, in order.
    #[must_use]
    pub fn parts(&self) -> &[Part] {
        &self.0
    }

    /// The names of the placeholders, in order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Value(name) => Some(name.as_str()),
            Part::Text(_) => None,
        })
    }

    /// The text with its values; `None` if one is missing.
    pub fn render<'a>(
        &self,
        mut value: impl FnMut(&str) -> Option<Cow<'a, str>>,
    ) -> Option<String> {
        let mut out = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => out.push_str(text),
                Part::Value(name) => out.push_str(&value(name)?),
            }
        }
        Some(out)
    }

    /// The topic prefix of a client. `None` if a value is missing, or could reach beyond its level.
    #[must_use]
    pub fn mountpoint(&self, client: &Client<'_>) -> Option<String> {
        self.render(|name| client.value(name).filter(|value| !value.contains(['/', '+', '#'])))
            .filter(|prefix| !prefix.starts_with('$') && is_valid_part(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_not_expanded_again() {
        let template = Template::parse("${$}{x}/${username}/${clientid}", &[]).unwrap();
        let client = Client::named("c", "${clientid}");
        assert_eq!(template.render(|name| client.value(name)).unwrap(), "${x}/${clientid}/c");
        assert_eq!(template.render(|name| Client::named("c", "").value(name)), None);
        assert!(Template::parse("${password}", &[]).unwrap_err().contains("unknown placeholder"));
        assert!(Template::parse("${username", &[]).is_err());
    }

    #[test]
    fn security_a_name_cannot_move_a_mountpoint() {
        let template = Template::parse("${username}/", &[]).unwrap();
        assert_eq!(template.mountpoint(&Client::named("c", "a")).unwrap(), "a/");
        for name in ["", "a/b", "+", "#", "$SYS"] {
            assert_eq!(template.mountpoint(&Client::named("c", name)), None, "{name}");
        }
    }
}
