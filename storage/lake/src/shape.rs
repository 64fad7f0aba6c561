//! What a table holds, and whether it is one of `verge-cloud`.

use deltalake::kernel::{DataType, Metadata, StructField};

use crate::schema::{PARTITION_COLUMN, RULE_TIME_COLUMN, delta_columns};
use crate::table::{TableError, failed};

/// How the table properties that `verge-cloud` writes begin.
const PROPERTY_PREFIX: &str = "verge.";

/// The property that every new table has.
pub(crate) const SHAPE_PROPERTY: &str = "verge.holds";

/// With this level, another tool's delete does not conflict with the appends that ingestion
/// commits meanwhile.
pub(crate) const ISOLATION_PROPERTY: &str = "delta.isolationLevel";
pub(crate) const ISOLATION_LEVEL: &str = "WriteSerializable";

/// What a table holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Whole messages, in the columns of [`schema`](crate::schema).
    Messages,
    /// The rows of rules, in columns that are added as they come.
    Rows,
}

impl Shape {
    /// The value of [`SHAPE_PROPERTY`].
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Rows => "rows",
        }
    }

    /// The description of a new table. Earlier releases tell shapes apart by it.
    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::Messages => "publications selected by uplinks of Verge nodes",
            Self::Rows => "rows of the SQL rules of Verge nodes",
        }
    }

    /// The columns of a new table.
    pub(crate) fn columns(self) -> Vec<StructField> {
        match self {
            Self::Messages => delta_columns(),
            Self::Rows => vec![
                StructField::new(PARTITION_COLUMN, DataType::DATE, false),
                StructField::new(RULE_TIME_COLUMN, DataType::TIMESTAMP, false),
            ],
        }
    }

    /// A table of an earlier release lacks the property, and may have been given another
    /// description. A column that is added later can be null, so a required one tells the shape.
    pub(crate) fn of(metadata: &Metadata) -> Self {
        let is_rows = match metadata.configuration().get(SHAPE_PROPERTY) {
            Some(name) => name == Self::Rows.name(),
            None => {
                metadata.description() == Some(Self::Rows.description())
                    || has_our_property(metadata) && requires_rule_time(metadata)
            }
        };
        if is_rows { Self::Rows } else { Self::Messages }
    }

    /// Refuses a table of another shape.
    pub(crate) fn require(self, metadata: &Metadata) -> Result<(), TableError> {
        let other = || failed(format!("the table does not hold {}", self.description()));
        (Self::of(metadata) == self).then_some(()).ok_or_else(other)
    }
}

/// Whether `verge-cloud` created the table under this name.
pub(crate) fn is_ours(metadata: &Metadata, name: &str) -> bool {
    let is_described = metadata.description() == Some(Shape::of(metadata).description());
    metadata.name() == Some(name) && (is_described || has_our_property(metadata))
}

fn has_our_property(metadata: &Metadata) -> bool {
    metadata.configuration().keys().any(|key| key.starts_with(PROPERTY_PREFIX))
}

fn requires_rule_time(metadata: &Metadata) -> bool {
    let schema = metadata.parse_schema();
    schema.is_ok_and(|it| it.field(RULE_TIME_COLUMN).is_some_and(|field| !field.nullable))
}
