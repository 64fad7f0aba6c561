//! SQL over the tables of a lake.
//!
//! A table has the name of its directory. Queries are read-only; statements that write are refused.
//! Every output format shows binary columns in hexadecimal; use `encode(payload, 'base64')` or
//! `arrow_cast(payload, 'Utf8')` for other forms.

use std::io::{self, Write};
use std::str::FromStr;
use std::sync::Arc;

use deltalake::DeltaTableError;
use deltalake::arrow::array::RecordBatch;
use deltalake::arrow::csv;
use deltalake::arrow::error::ArrowError;
use deltalake::arrow::json::writer::{JsonArray, WriterBuilder};
use deltalake::arrow::util::pretty::pretty_format_batches_with_schema;
use deltalake::datafusion::error::DataFusionError;
use deltalake::datafusion::execution::context::SQLOptions;
use deltalake::datafusion::execution::runtime_env::RuntimeEnv;
use deltalake::datafusion::physical_plan::SendableRecordBatchStream;
use deltalake::datafusion::prelude::{DataFrame, Expr, SessionConfig, SessionContext};
use futures::StreamExt;

use crate::lake::{Lake, LakeError, load, one_line};

/// The view of each client's last message.
const LAST_STATE: &str = "last_state";

/// Its query. A row without a principal may be from before those were stored, so it counts only while
/// its ClientId has no newer row.
const LAST_STATE_QUERY: &str = "SELECT * EXCLUDE (place) FROM (\
    SELECT *, row_number() OVER (PARTITION BY client_id ORDER BY published_at DESC, seq DESC) AS place \
    FROM (SELECT DISTINCT ON (client_id, username, realm) * FROM messages \
    ORDER BY client_id, username, realm, published_at DESC, seq DESC)) \
    WHERE place = 1 OR username IS NOT NULL OR realm IS NOT NULL";

/// The same for a table that has had no commit since principals are stored.
const LAST_STATE_OF_CLIENT_IDS: &str = "SELECT DISTINCT ON (client_id) * FROM messages ORDER BY client_id, published_at DESC, seq DESC";

/// How an answer is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// Columns under each other, for people. The whole answer is held to find their widths.
    #[default]
    Table,
    /// Comma-separated values with a header.
    Csv,
    /// An array of objects.
    Json,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error(transparent)]
    Lake(#[from] LakeError),
    /// A table cannot be opened.
    #[error("table '{table}': {detail}")]
    Table {
        table: String,
        /// The store's own words, in one line.
        detail: String,
    },
    /// The text is not a query of these tables, or failed while running.
    #[error("SQL: {0}")]
    Sql(String),
    /// The answer cannot be written.
    #[error("the answer cannot be written: {0}")]
    Write(#[from] io::Error),
}

/// Answers `sql` on the tables of `lake`.
///
/// # Errors
/// See [`QueryError`]; each is one line. Part of the answer may have been written.
pub async fn query(
    lake: &Lake,
    sql: &str,
    format: Format,
    out: &mut (impl Write + Send),
) -> Result<(), QueryError> {
    let frame = plan(lake, sql, Arc::default()).await?;
    let frame = if format == Format::Json { with_distinct_names(frame)? } else { frame };
    let answer = frame.execute_stream().await?;
    match format {
        Format::Table => write_table(answer, out).await,
        Format::Csv => write_csv(answer, out).await,
        Format::Json => write_json(answer, out).await,
    }?;
    Ok(out.flush()?)
}

/// Plans a read-only query on the tables of `lake`.
pub async fn plan(
    lake: &Lake,
    sql: &str,
    runtime: Arc<RuntimeEnv>,
) -> Result<DataFrame, QueryError> {
    let context = session(lake, sql, runtime).await?;
    if sql.to_lowercase().contains(LAST_STATE)
        && context.table_exist("messages")?
        && !context.table_exist(LAST_STATE)?
    {
        let has_principals =
            context.table_provider("messages").await?.schema().index_of("realm").is_ok();
        let query = if has_principals { LAST_STATE_QUERY } else { LAST_STATE_OF_CLIENT_IDS };
        context.register_table(LAST_STATE, context.sql(query).await?.into_view())?;
    }
    let read_only =
        SQLOptions::new().with_allow_ddl(false).with_allow_dml(false).with_allow_statements(false);
    Ok(context.sql_with_options(sql, read_only).await?)
}

/// Names columns of one name `TABLE.NAME`, since a JSON object would keep only one of them.
pub fn with_distinct_names(frame: DataFrame) -> Result<DataFrame, QueryError> {
    let columns = frame.schema().columns();
    let is_shared = |name: &str| columns.iter().filter(|column| column.name == name).count() > 1;
    if !columns.iter().any(|column| is_shared(&column.name)) {
        return Ok(frame);
    }
    let named = columns.iter().map(|column| {
        let name = if is_shared(&column.name) { column.flat_name() } else { column.name.clone() };
        Expr::Column(column.clone()).alias(name)
    });
    Ok(frame.select(Vec::from_iter(named))?)
}

/// A session with the tables that `sql` names.
async fn session(
    lake: &Lake,
    sql: &str,
    runtime: Arc<RuntimeEnv>,
) -> Result<SessionContext, QueryError> {
    let config = SessionConfig::new().with_information_schema(true);
    let mut context = SessionContext::new_with_config_rt(config, runtime);
    datafusion_functions_json::register_all(&mut context)?;
    let state = context.state();
    let named = state.resolve_table_references(
        &state.sql_to_statement(sql, &state.config().options().sql_parser.dialect)?,
    )?;
    let lists_all = named.iter().any(|table| table.schema() == Some("information_schema"));
    for name in lake.tables().await? {
        let is_named = named
            .iter()
            .any(|it| it.table() == name || it.table() == LAST_STATE && name == "messages");
        if (is_named || lists_all)
            && let Err(error) = register(&context, lake, &name).await
            && is_named
        {
            return Err(QueryError::Table { table: name, detail: one_line(&error.to_string()) });
        }
    }
    Ok(context)
}

async fn register(
    context: &SessionContext,
    lake: &Lake,
    name: &str,
) -> Result<(), DeltaTableError> {
    let table = load(lake.table(name)?.build()?).await?;
    context.register_table(quoted(name), table.table_provider().await?)?;
    Ok(())
}

/// A directory may have a name that SQL would fold or split.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

async fn write_table(
    mut answer: SendableRecordBatchStream,
    out: &mut impl Write,
) -> Result<(), QueryError> {
    let schema = answer.schema();
    let mut batches: Vec<RecordBatch> = Vec::new();
    while let Some(batch) = answer.next().await {
        batches.push(batch?);
    }
    writeln!(out, "{}", pretty_format_batches_with_schema(schema, &batches)?)?;
    Ok(())
}

async fn write_csv(
    mut answer: SendableRecordBatchStream,
    out: &mut impl Write,
) -> Result<(), QueryError> {
    let header = RecordBatch::new_empty(answer.schema());
    let mut writer = csv::WriterBuilder::new().with_header(true).build(out);
    writer.write(&header)?;
    while let Some(batch) = answer.next().await {
        writer.write(&batch?)?;
    }
    Ok(())
}

async fn write_json(
    mut answer: SendableRecordBatchStream,
    out: &mut impl Write,
) -> Result<(), QueryError> {
    let builder = WriterBuilder::new().with_explicit_nulls(true);
    let mut writer = builder.build::<_, JsonArray>(&mut *out);
    while let Some(batch) = answer.next().await {
        writer.write(&batch?)?;
    }
    writer.finish()?;
    drop(writer);
    writeln!(out)?;
    Ok(())
}

impl From<DataFusionError> for QueryError {
    fn from(error: DataFusionError) -> Self {
        Self::Sql(one_line(&error.strip_backtrace()))
    }
}

impl From<ArrowError> for QueryError {
    fn from(error: ArrowError) -> Self {
        Self::Sql(one_line(&error.to_string()))
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "table" => Ok(Self::Table),
            "csv" => Ok(Self::Csv),
            "json" => Ok(Self::Json),
            _ => Err(format!("'{text}' is not a format; formats are table, csv and json")),
        }
    }
}
