//! The template of a topic, in which a client's name stays within one level.

use bytes::Bytes;

use crate::Result;
use crate::template::{FieldPath, Part, Template};
use crate::value::Value;

/// The fields of an input that hold a name which a client has chosen.
pub(crate) const NAMES: [&str; 4] = ["clientid", "username", "from_clientid", "from_username"];

#[derive(Debug, Clone)]
pub(crate) struct TopicTemplate {
    template: Template,
    /// The fields under which SELECT puts one of the [`NAMES`] too.
    pub(crate) aliases: Vec<Bytes>,
}

impl TopicTemplate {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Ok(Self { template: Template::parse(text)?, aliases: Vec::new() })
    }

    pub(crate) fn render(&self, row: &Value) -> Result<Bytes> {
        self.template.fill(row, |place, value| match &self.template.parts()[place] {
            Part::Field(path) if self.is_name(path) => escaped(value.text()),
            Part::Field(_) | Part::Text(_) => value.text(),
        })
    }

    /// A filter that covers each topic that it renders.
    pub(crate) fn filter(&self) -> String {
        let mut levels = vec![String::new()];
        for part in self.template.parts() {
            let last = levels.last_mut().expect("there is a first level");
            match part {
                Part::Text(text) => {
                    let mut parts = text.split('/');
                    last.extend(parts.next().filter(|_| last != "+"));
                    levels.extend(parts.map(str::to_owned));
                }
                Part::Field(path) if self.is_name(path) => "+".clone_into(last),
                Part::Field(_) => {
                    "#".clone_into(last);
                    break;
                }
            }
        }
        levels.join("/")
    }

    fn is_name(&self, path: &FieldPath) -> bool {
        path.only_key().is_some_and(|key| {
            NAMES.contains(&key) || self.aliases.iter().any(|alias| alias == key)
        })
    }
}

/// Percent-encodes `/`, `+` and `#`, and a `%` that could be taken for the start of such a code.
fn escaped(name: Bytes) -> Bytes {
    if !name.iter().any(|byte| b"/+#%".contains(byte)) {
        return name;
    }
    let text = String::from_utf8_lossy(&name).replace("%2", "%252");
    text.replace('/', "%2F").replace('+', "%2B").replace('#', "%23").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_a_name_adds_no_level() {
        let mut topic = TopicTemplate::parse("seen/${clientid}/${who}/${topic}").unwrap();
        topic.aliases.push("who".into());
        let row = Value::object([
            ("clientid", "a/cmd".into()),
            ("who", "a%2F+".into()),
            ("topic", "b/c".into()),
        ]);
        assert_eq!(topic.render(&row).unwrap(), "seen/a%2Fcmd/a%252F%2B/b/c");
    }

    #[test]
    fn its_filter_covers_what_it_renders() {
        for (text, filter) in [
            ("a/b", "a/b"),
            ("a/car-${clientid}-x/b", "a/+/b"),
            ("a/x${payload.b}/c", "a/#"),
            ("${topic}", "#"),
        ] {
            assert_eq!(TopicTemplate::parse(text).unwrap().filter(), filter);
        }
    }
}
