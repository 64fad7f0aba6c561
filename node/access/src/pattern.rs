//! The topic filter of a rule, with placeholders whose values are always literal.

use std::borrow::Cow;

use crate::client::Client;
use crate::rule::Permission;
use crate::template::{Part, Template};

/// A topic filter with placeholders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(Vec<Level>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Level {
    Text(String),
    /// `+`
    One,
    /// `#`
    Rest,
    /// `+` and `#` in a denial of EMQX. They match any level: one that begins with `$`, or `#`.
    AnyOne,
    AnyRest,
    /// Text with at least one placeholder.
    Template(Template),
}

impl Pattern {
    /// Parses a filter with `${name}` placeholders.
    ///
    /// # Errors
    /// It is not a topic filter, or a placeholder is unknown.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::of_levels(text, |level| Template::parse(level, &[]))
    }

    /// Parses a filter without placeholders.
    ///
    /// # Errors
    /// It is not a topic filter.
    pub fn plain(text: &str) -> Result<Self, String> {
        Self::of_levels(text, |level| Ok(Template::of_parts(vec![Part::Text(level.to_owned())])))
    }

    /// Parses a filter, and each of its levels with `template`.
    pub(crate) fn of_levels(
        text: &str,
        template: impl Fn(&str) -> Result<Template, String>,
    ) -> Result<Self, String> {
        let invalid = |why: &str| format!("{text:?} is not a topic filter: {why}");
        if text.is_empty() {
            return Err(invalid("it is empty"));
        }
        let mut levels = Vec::new();
        for level in text.split('/') {
            if levels.last() == Some(&Level::Rest) {
                return Err(invalid("# must be the last level"));
            }
            levels.push(match level {
                "+" => Level::One,
                "#" => Level::Rest,
                _ if level.contains(['+', '#']) => {
                    return Err(invalid("a wildcard must be a whole level"));
                }
                _ => {
                    let template = template(level)?;
                    template.render(|_| None).map_or(Level::Template(template), Level::Text)
                }
            });
        }
        Ok(Self(levels))
    }

    /// Makes its wildcards match as those of EMQX's rules do.
    pub(crate) fn widen(&mut self) {
        for level in &mut self.0 {
            match level {
                Level::One => *level = Level::AnyOne,
                Level::Rest => *level = Level::AnyRest,
                Level::AnyOne | Level::AnyRest | Level::Text(_) | Level::Template(_) => {}
            }
        }
    }

    /// The pattern as a filter, whose levels with placeholders are what `fill` makes of them.
    pub(crate) fn to_filter(
        &self,
        mut fill: impl FnMut(&Template) -> Option<String>,
    ) -> Option<String> {
        let levels = self.0.iter().map(|level| match level {
            Level::Text(text) => Some(text.clone()),
            Level::One | Level::AnyOne => Some("+".to_owned()),
            Level::Rest | Level::AnyRest => Some("#".to_owned()),
            Level::Template(template) => fill(template),
        });
        Some(levels.collect::<Option<Vec<_>>>()?.join("/"))
    }

    /// The leading literal levels, joined by `/`. Every matching topic starts with them.
    pub(crate) fn prefix(&self, levels_max: usize) -> String {
        let texts = self.0.iter().take(levels_max).map_while(|level| match level {
            Level::Text(text) => Some(text.as_str()),
            Level::One | Level::Rest | Level::AnyOne | Level::AnyRest | Level::Template(_) => None,
        });
        texts.collect::<Vec<_>>().join("/")
    }

    /// Whether the pattern matches every topic that `filter` matches. `filter` may be a topic name.
    ///
    /// A value that contains `/`, or puts `$` at the start of the topic, could reach topics that
    /// the rule was not written for. It never matches an allow rule, and matches a deny rule as text.
    #[must_use]
    pub fn covers(&self, filter: &str, client: &Client<'_>, permission: Permission) -> bool {
        // A leading wildcard does not match topics that start with `$` [MQTT-4.7.2-1].
        if filter.starts_with('$') && matches!(self.0.first(), Some(Level::One | Level::Rest)) {
            return false;
        }
        let mut given = filter.split('/');
        for (place, level) in self.0.iter().enumerate() {
            let text: Cow<'_, str> = match level {
                Level::Rest | Level::AnyRest => return true,
                Level::AnyOne if given.next().is_some() => continue,
                Level::One if given.next().is_some_and(|level| level != "#") => continue,
                Level::One | Level::AnyOne => return false,
                Level::Text(text) => text.into(),
                Level::Template(template) => {
                    let Some(text) = template.render(|name| client.value(name)) else {
                        return false;
                    };
                    let reaches_out = text.contains('/') || (place == 0 && text.starts_with('$'));
                    if reaches_out && permission == Permission::Allow {
                        return false;
                    }
                    text.into()
                }
            };
            let is_next = |part| given.next() == Some(part) && !matches!(part, "+" | "#");
            if !text.split('/').all(is_next) {
                return false;
            }
        }
        given.next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(pattern: &str, user: &str, filter: &str) -> bool {
        Pattern::parse(pattern).unwrap().covers(
            filter,
            &Client::named("c", user),
            Permission::Allow,
        )
    }

    #[test]
    fn a_pattern_covers_narrower_filters_only() {
        for (pattern, filter, covers) in [
            ("car/#", "car", true),
            ("car/#", "car/+/gps", true),
            ("car/#", "#", false),
            ("car/+", "car/+", true),
            ("car/+", "car/#", false),
            ("car/+", "car", false),
            ("car/+/#", "car/#", false),
            ("car/7/gps", "car/+/gps", false),
            ("#", "$SYS/x", false),
            ("$SYS/#", "$SYS/x", true),
            ("/a", "/a", true),
            ("car/v-${username}", "car/v-u", true),
        ] {
            assert_eq!(allows(pattern, "u", filter), covers, "{pattern} and {filter}");
        }
    }

    #[test]
    fn security_values_are_literal() {
        for (user, filter) in
            [("+", "car/7"), ("+", "car/+"), ("#", "car/#"), ("7/cmd", "car/7/cmd"), ("", "car/")]
        {
            assert!(!allows("car/${username}/#", user, filter), "{user}");
        }
        assert!(!allows("${username}/#", "$SYS", "$SYS/x"));
        let pattern = Pattern::parse("car/${username}/key").unwrap();
        assert!(pattern.covers("car/a/b/key", &Client::named("c", "a/b"), Permission::Deny));
    }

    #[test]
    fn malformed_filters_are_refused() {
        for text in ["", "a/#/b", "a+", "a/${nobody}"] {
            assert!(Pattern::parse(text).is_err(), "{text}");
        }
    }
}
