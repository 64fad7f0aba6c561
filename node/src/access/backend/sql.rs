//! Turns a query with placeholders into a statement with parameters.

use verge_access::template::Part;
use verge_config::security::BackendSection;

use super::Purpose;

/// A statement, and the placeholder that each of its parameters stands for.
pub(super) struct Statement {
    pub(super) text: String,
    pub(super) parameters: Vec<String>,
}

impl Statement {
    /// `marker` writes the parameter of a number from 1. Quotes around a placeholder are dropped.
    pub(super) fn of(
        section: &BackendSection,
        purpose: Purpose,
        marker: fn(usize) -> String,
    ) -> Result<Self, String> {
        let template = purpose.template("query", section.query.as_deref().unwrap_or_default())?;
        let (mut text, mut parameters) = (String::new(), Vec::new());
        let mut is_quoted = false;
        for part in template.parts() {
            match part {
                Part::Text(piece) if is_quoted => {
                    text.push_str(piece.strip_prefix('\'').ok_or(IN_A_STRING)?);
                    is_quoted = false;
                }
                Part::Text(piece) => text.push_str(piece),
                Part::Value(name) => {
                    is_quoted = text.matches('\'').count() % 2 == 1;
                    if is_quoted && text.pop() != Some('\'') {
                        return Err(IN_A_STRING.to_owned());
                    }
                    parameters.push(name.clone());
                    text.push_str(&marker(parameters.len()));
                }
            }
        }
        Ok(Self { text, parameters })
    }
}

const IN_A_STRING: &str = "query: a placeholder is a parameter, and cannot be part of a string";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_become_parameters_with_or_without_quotes() {
        let statement = |query: &str| {
            let section = BackendSection { query: Some(query.into()), ..BackendSection::default() };
            Statement::of(&section, Purpose::Authentication, |number| format!("${number}"))
        };
        let made = statement("SELECT 'a' WHERE u = '${username}' OR c = ${clientid}").unwrap();
        assert_eq!(made.text, "SELECT 'a' WHERE u = $1 OR c = $2");
        assert_eq!(made.parameters, ["username", "clientid"]);
        assert!(statement("SELECT 1 WHERE u LIKE '%${username}%'").is_err());
    }
}
