//! Rows as the cells of a table, for a write that names its columns once.

use std::collections::BTreeSet;

use verge_rules::{Template, Value};

use crate::sink::{Failure, Row, each};

/// Most columns of one write to a table, as in MySQL, and most values. Every row has a value for each
/// field of any other, so one with many fields would multiply the memory of all.
const COLUMNS_MAX: usize = 4_096;
const CELLS_MAX: usize = 4 << 20;

/// Rows that all have the same columns. An undefined cell stands for its column's default.
pub(crate) struct Table {
    pub(crate) names: Vec<String>,
    rows: usize,
    cells: Vec<Value>,
}

impl Table {
    pub(crate) fn of_templates(
        rows: &[Row],
        columns: &[(String, Template)],
    ) -> Result<Self, Failure> {
        let mut cells = Vec::with_capacity(rows.len() * columns.len());
        each(rows, |row| {
            let row = row.value()?;
            let mut values = columns.iter().map(|(_, it)| it.value(&row));
            values
                .try_for_each(|it| {
                    it.map(|it| cells.push(if it == Value::Undefined { Value::Null } else { it }))
                })
                .map_err(Failure::Rejected)
        })?;
        Ok(Self { names: columns.iter().map(|it| it.0.clone()).collect(), rows: rows.len(), cells })
    }

    /// It has a column for each field that any row has. Most often the first row has them all.
    pub(crate) fn of_fields(rows: &[Row]) -> Result<Self, Failure> {
        match Self::fill(rows, &names_of(&rows[..rows.len().min(1)])?)? {
            (table, true) => Ok(table),
            (_, false) => Ok(Self::fill(rows, &names_of(rows)?)?.0),
        }
    }

    pub(crate) fn rows(&self) -> impl ExactSizeIterator<Item = &[Value]> {
        let width = self.names.len();
        (0..self.rows).map(move |row| &self.cells[row * width..][..width])
    }

    /// The columns in which a row has a value.
    pub(crate) fn names_of<'a>(&'a self, row: &[Value]) -> Vec<&'a str> {
        let defined = self.names.iter().zip(row).filter(|(_, it)| **it != Value::Undefined);
        defined.map(|(name, _)| name.as_str()).collect()
    }

    /// Also returns whether every field is among `names`, which are sorted.
    fn fill(rows: &[Row], names: &[&str]) -> Result<(Self, bool), Failure> {
        if names.len() > COLUMNS_MAX {
            return Err(Failure::Rejected(format!("more than {COLUMNS_MAX} columns")));
        } else if names.len() * rows.len() > CELLS_MAX {
            return Err(Failure::Rejected(format!("more than {CELLS_MAX} values in one write")));
        }
        let (mut cells, mut is_whole) = (Vec::with_capacity(rows.len() * names.len()), true);
        each(rows, |row| {
            let (start, mut next) = (cells.len(), 0);
            cells.resize_with(start + names.len(), Value::default);
            row.fields(|name, value| {
                match if names.get(next) == Some(&name) {
                    Ok(next)
                } else {
                    names.binary_search(&name)
                } {
                    Ok(at) => (cells[start + at], next) = (value, at + 1),
                    Err(_) => is_whole = false,
                }
            })
        })?;
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Ok((Self { names, rows: rows.len(), cells }, is_whole))
    }
}

/// Whether two rows of a table have values in the same columns.
pub(crate) fn are_alike(one: &[Value], other: &[Value]) -> bool {
    let is_defined = |value: &Value| *value != Value::Undefined;
    one.iter().map(is_defined).eq(other.iter().map(is_defined))
}

/// It stops at one more than [`COLUMNS_MAX`].
fn names_of(rows: &[Row]) -> Result<Vec<&str>, Failure> {
    let mut names = BTreeSet::new();
    each(rows, |row| {
        row.fields(|name, _| {
            if names.len() <= COLUMNS_MAX {
                names.insert(name);
            }
        })
    })?;
    Ok(names.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use verge_rules::codec;

    use super::*;
    use crate::sink::cell;

    fn row(json: &str) -> Row {
        let packed = codec::to_msgpack(&codec::from_json(json.as_bytes()).unwrap());
        Row::new((0, "".into()), 1, 0, packed.into())
    }

    #[test]
    fn a_table_has_the_fields_of_all_rows_within_a_limit() {
        let table = Table::of_fields(&[r#"{"b":1}"#, r#"{"a":2,"b":3}"#, "{}"].map(row)).unwrap();
        let texts: Vec<_> = table.rows().flatten().map(|it| cell(it).unwrap_or_default()).collect();
        assert_eq!(table.names, ["a", "b"]);
        assert_eq!(texts, ["", "1", "2", "3", "", ""]);
        let wide: Vec<_> = (0..=COLUMNS_MAX).map(|it| row(&format!(r#"{{"{it}":1}}"#))).collect();
        assert!(matches!(Table::of_fields(&wide), Err(Failure::Rejected(_))));
    }

    #[test]
    fn a_row_that_is_no_map_is_named() {
        let failure = Table::of_fields(&["{}", "[1]", "{}"].map(row)).err();
        assert!(
            matches!(failure, Some(Failure::At(it)) if it.rows.len() == 1 && it.rows[0].0 == 1)
        );
    }
}
