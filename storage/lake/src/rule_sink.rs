//! Delta tables of the lake whose columns are a rule's, exactly once: rows and progress are one
//! commit.
//!
//! A field that the table lacks becomes a new column. Upkeep treats these tables like all others.

mod column;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use deltalake::arrow::array::{ArrayRef, Date32Array, RecordBatch};
use deltalake::arrow::compute::{CastOptions, cast_with_options};
use verge_config::dataflow::SinkSection;
use verge_mesh_proto::uplink::{DEFAULT_STREAM_NAME, is_stream_name};
use verge_rules::Value;
use verge_sinks::sink::{Columns, DEAD_LETTERS, Failure, Progress, Row, SETTLED_LETTERS, Sink};

use self::column::{Kind, name_of};
use crate::lake::LakeError;
use crate::schema::{PARTITION_COLUMN, RULE_TIME_COLUMN};
use crate::shape::Shape;
use crate::table::TableError;
use crate::tables::{CONFLICTS_MAX, Locked, Tables};

/// Most columns of a table. It bounds what payloads with ever new fields can add.
const COLUMNS_MAX: usize = 256;

const NANOS_PER_DAY: u64 = 86_400_000_000_000;

struct Delta {
    tables: Arc<Tables>,
    name: String,
    columns: Columns,
    types: BTreeMap<String, Kind>,
}

/// Prepares the sink of an entry of `[[sinks]]`.
pub fn open(section: &SinkSection, tables: Arc<Tables>) -> Result<Box<dyn Sink>, String> {
    let name = section.table.clone().unwrap_or_default();
    if !is_stream_name(&name)
        || [DEFAULT_STREAM_NAME, DEAD_LETTERS, SETTLED_LETTERS].contains(&name.as_str())
    {
        return Err(format!(
            "table: expected lower case letters, digits and _, other than {DEFAULT_STREAM_NAME}, {DEAD_LETTERS} and {SETTLED_LETTERS}"
        ));
    }
    let typed = |(name, kind): (&String, &String)| {
        Ok((name_of(name), Kind::named(kind).map_err(|cause| format!("types.{name}: {cause}"))?))
    };
    let types = section.types.iter().map(typed).collect::<Result<_, String>>()?;
    let mut names = BTreeMap::new();
    for name in section.columns.keys() {
        if let Some(other) = names.insert(name_of(name), name) {
            return Err(format!("columns: {}", collision(other, name)));
        }
    }
    Ok(Box::new(Delta { tables, name, columns: Columns::of(section)?, types }))
}

impl Delta {
    async fn lock(&self) -> Result<Locked, Failure> {
        let table = self.tables.lock_as(&self.name, Shape::Rows).await?;
        table.require(Shape::Rows)?;
        Ok(table)
    }

    /// A commit of another tool, such as a deletion, is no failure: the table is loaded again.
    async fn append(
        &self,
        mut table: Locked,
        batch: &RecordBatch,
        reaches: &[u64],
        progress: &[Progress],
    ) -> Result<(), Failure> {
        let marks = BTreeMap::from_iter(progress.iter().map(|it| (app_id(&it.log), it.last)));
        for _ in 0..CONFLICTS_MAX {
            for Progress { log, after, .. } in progress {
                if table.mark(&app_id(log)).await? != *after {
                    return Err(Failure::overtaken());
                }
            }
            let admitted = table.without_erased(batch, reaches)?;
            match table.append_batch(&admitted, &marks).await {
                Err(TableError::Conflict) => drop(table),
                files => {
                    self.tables.handle_written(&self.name, files?);
                    return Ok(());
                }
            }
            table = self.lock().await?;
        }
        Err(TableError::Conflict.into())
    }

    /// The columns in which some row has a value.
    fn cells(&self, rows: &[Row]) -> Result<BTreeMap<String, Vec<Value>>, Failure> {
        let mut cells = BTreeMap::new();
        for (index, row) in rows.iter().enumerate() {
            let values = self.columns.values(row)?;
            for (name, value) in &values {
                if !matches!(value, Value::Undefined | Value::Null) {
                    let column =
                        cells.entry(name_of(name)).or_insert_with(|| vec![Value::Null; rows.len()]);
                    if std::mem::replace(&mut column[index], value.clone()) != Value::Null {
                        let other = values.keys().find(|it| name_of(it) == name_of(name));
                        return Err(Failure::Rejected(collision(other.unwrap_or(name), name)));
                    }
                }
                if cells.len() > COLUMNS_MAX {
                    return Err(too_wide());
                }
            }
        }
        Ok(cells)
    }
}

#[async_trait]
impl Sink for Delta {
    async fn check(&mut self) -> Result<(), Failure> {
        match self.tables.lake().tables().await {
            Ok(names) if names.contains(&self.name) => {
                Ok(self.tables.check(&self.name, Shape::Rows).await?)
            }
            // The first row creates the table.
            Ok(_) | Err(LakeError::Missing(_)) => Ok(()),
            Err(error) => Err(Failure::Unavailable(error.to_string())),
        }
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        Ok(Some(self.lock().await?.mark(&app_id(log)).await?))
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        self.write(rows, &[]).await
    }

    /// Without progress, it only converts the rows.
    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        let (cells, mut table) = (self.cells(rows)?, self.lock().await?);
        let schema = table.writer()?.arrow_schema();
        let days = rows.iter().map(|row| (row.nanos / NANOS_PER_DAY) as i32);
        let times: Vec<Value> = rows.iter().map(|row| (row.nanos / 1_000_000).into()).collect();
        let mut arrays: Vec<(String, ArrayRef)> = vec![
            (PARTITION_COLUMN.to_owned(), Arc::new(Date32Array::from_iter_values(days))),
            (
                RULE_TIME_COLUMN.to_owned(),
                Kind::Timestamp.array(&times).map_err(Failure::Rejected)?,
            ),
        ];
        let mut new = Vec::new();
        for (name, values) in cells {
            let field = schema.fields().iter().find(|it| it.name().eq_ignore_ascii_case(&name));
            let kind = match field {
                Some(field) => Kind::of_type(field.data_type()),
                None => self.types.get(&name).copied().unwrap_or_else(|| Kind::of_first(&values)),
            };
            let array =
                kind.array(&values).map_err(|it| Failure::Rejected(format!("{name}: {it}")))?;
            // Another tool may have added the column, with a narrower type.
            let strict = CastOptions { safe: false, ..CastOptions::default() };
            let array = match field {
                Some(field) => cast_with_options(&array, field.data_type(), &strict)
                    .map_err(|it| Failure::Rejected(format!("{name}: {it}")))?,
                None => array,
            };
            new.extend(field.is_none().then(|| kind.field(&name)));
            arrays.push((field.map_or(name, |field| field.name().clone()), array));
        }
        if schema.fields().len() + new.len() > COLUMNS_MAX {
            return Err(too_wide());
        }
        if progress.is_empty() {
            return Ok(());
        }
        if !new.is_empty() {
            table.add_columns(new).await?;
            drop(table);
            table = self.lock().await?;
        }
        let batch = RecordBatch::try_from_iter(arrays).map_err(crate::table::failed)?;
        let reaches = Vec::from_iter(rows.iter().map(|row| row.reach_ms));
        self.append(table, &batch, &reaches, progress).await
    }
}

fn app_id(log: &str) -> String {
    format!("verge/sink/{log}")
}

fn collision(one: &str, other: &str) -> String {
    format!("{one:?} and {other:?} would both be the column {}; rename one", name_of(one))
}

fn too_wide() -> Failure {
    Failure::Rejected(format!("the table would have more than {COLUMNS_MAX} columns"))
}

impl From<TableError> for Failure {
    fn from(error: TableError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
