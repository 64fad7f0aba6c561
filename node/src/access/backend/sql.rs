//! Turns a query with placeholders into a statement with parameters.

use verge_config::security::BackendSection;
use verge_connect::sql::with_parameters;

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
        let query = section.query.as_deref().unwrap_or_default();
        let parameters = purpose.template("query", query)?.names().map(str::to_owned).collect();
        let text = with_parameters(query, marker).map_err(|cause| format!("query: {cause}"))?;
        Ok(Self { text, parameters })
    }
}

/// The column with the stored spelling of a client's name.
pub(super) fn name_column(section: &BackendSection) -> String {
    section.name_field.clone().unwrap_or("username".to_owned())
}

/// Whether a text is a whole number in its one usual spelling. A database also takes `017` for 17.
pub(super) fn is_plain_number(text: &str) -> bool {
    text.parse::<i128>().is_ok_and(|number| number.to_string() == text)
}
