//! MongoDB, exactly once: a row's id is its document's `_id`, so a repeated insert changes nothing.
//!
//! This needs no transaction, and therefore no replica set. The progress is stored afterwards, so that a
//! node that starts from an older copy of its disk learns that its numbers are taken.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, Bson, DateTime, Document, doc};
use mongodb::error::{Error, ErrorKind};
use mongodb::options::{ClientOptions, ConnectionString, Tls, TlsOptions, WriteConcern};
use mongodb::{Client, Database};
use verge_config::dataflow::SinkSection;
use verge_rules::{Value, codec};

use crate::sink::{Columns, Failure, PROGRESS, Progress, Row, Sink, each};

const UNAUTHORISED: i32 = 13;
const DUPLICATE_KEY: i32 = 11_000;

/// Errors that a document's content causes: BadValue, TypeMismatch, Overflow,
/// DollarPrefixedFieldName, InvalidIdField, DocumentValidationFailure, CannotIndexParallelArrays,
/// BSONObjectTooLarge, a duplicate key, and an invalid geometry.
const REJECTIONS: [i32; 10] = [2, 14, 15, 52, 53, 121, 171, 10_334, DUPLICATE_KEY, 16_755];

/// How long the driver looks for a primary, unless the URL says otherwise.
const SELECTION_TIMEOUT: Duration = Duration::from_secs(5);

struct Mongodb {
    address: ConnectionString,
    ca_file: Option<PathBuf>,
    collection: String,
    columns: Columns,
    database: Option<Database>,
}

/// Prepares the sink of an entry of `[[sinks]]`, without connecting.
pub fn open(section: &SinkSection, password: Option<&str>) -> Result<Box<dyn Sink>, String> {
    let address = ConnectionString::parse(section.url.as_deref().unwrap_or_default());
    let mut address = address.map_err(|error| format!("url: {}", error.kind))?;
    if address.default_database.is_none() {
        return Err("url: name the database, as in mongodb://HOST/DATABASE".to_owned());
    }
    if let Some(password) = password {
        address.credential.get_or_insert_default().password = Some(password.to_owned());
    }
    Ok(Box::new(Mongodb {
        address,
        ca_file: section.ca_file.clone(),
        collection: section.table.clone().unwrap_or_default(),
        columns: Columns::of(section)?,
        database: None,
    }))
}

impl Mongodb {
    async fn connected(&mut self) -> Result<Database, Failure> {
        if let Some(database) = &self.database {
            return Ok(database.clone());
        }
        let mut options = ClientOptions::parse(self.address.clone()).await?;
        options.server_selection_timeout.get_or_insert(SELECTION_TIMEOUT);
        options.write_concern.get_or_insert_with(WriteConcern::majority);
        if let Some(path) = self.ca_file.clone() {
            // The URL may name a client certificate.
            let mut tls = if let Some(Tls::Enabled(tls)) = options.tls.take() {
                tls
            } else {
                TlsOptions::default()
            };
            tls.ca_file_path = Some(path);
            options.tls = Some(Tls::Enabled(tls));
        }
        let name = options.default_database.clone().unwrap_or_default();
        let database = Client::with_options(options)?.database(&name);
        let filter = doc! { "name": &self.collection, "type": "timeseries" };
        let series =
            database.list_collection_names().filter(filter).authorized_collections(true).await;
        if series.is_ok_and(|names| !names.is_empty()) {
            let cause = "a time series collection has no unique _id, so rows would repeat";
            return Err(Failure::Unavailable(cause.to_owned()));
        }
        Ok(self.database.insert(database).clone())
    }

    fn document(&self, row: &Row) -> Result<Document, Failure> {
        let mut document = doc! { "_id": row.id() };
        document
            .extend(self.columns.values(row)?.iter().map(|(name, it)| (name.clone(), bson(it))));
        if document.get("_id") == Some(&Bson::Null) {
            document.insert("_id", row.id());
        }
        Ok(document)
    }
}

#[async_trait]
impl Sink for Mongodb {
    async fn check(&mut self) -> Result<(), Failure> {
        Ok(self.connected().await?.run_command(doc! { "ping": 1 }).await.map(drop)?)
    }

    async fn progress(&mut self, log: &str) -> Result<Option<u64>, Failure> {
        let all = self.connected().await?.collection::<Document>(PROGRESS);
        match all.find_one(doc! { "_id": log }).await {
            Ok(found) => Ok(found.and_then(|it| it.get_i64("seq").ok()).map(i64::unsigned_abs)),
            Err(error) if is_unauthorised(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn write(&mut self, rows: &[Row], progress: &[Progress]) -> Result<(), Failure> {
        self.try_rows(rows).await?;
        let all = self.connected().await?.collection::<Document>(PROGRESS);
        for Progress { log, last, .. } in progress {
            let step =
                all.update_one(doc! { "_id": log }, doc! { "$max": { "seq": last.cast_signed() } });
            if let Some(error) = step.upsert(true).await.err().filter(|it| !is_unauthorised(it)) {
                return Err(Failure::Unavailable(error.kind.to_string()));
            }
        }
        Ok(())
    }

    async fn try_rows(&mut self, rows: &[Row]) -> Result<(), Failure> {
        if rows.is_empty() {
            return Ok(());
        }
        let documents = each(rows, |row| self.document(row))?;
        let collection = self.connected().await?.collection::<Document>(&self.collection);
        let Err(error) = collection.insert_many(documents).ordered(false).await else {
            return Ok(());
        };
        let ErrorKind::InsertMany(outcome) = &*error.kind else { return Err(error.into()) };
        if let Some(error) = &outcome.write_concern_error {
            return Err(Failure::Unavailable(error.message.clone()));
        }
        let mut errors = outcome.write_errors.iter().flatten();
        let failed = errors.find(|it| it.code != DUPLICATE_KEY || !is_about_id(&it.message));
        failed.map_or(Ok(()), |it| {
            Err(Failure::of_answer(REJECTIONS.contains(&it.code), it.message.clone()))
        })
    }

    fn disconnect(&mut self) {
        self.database = None;
    }
}

/// Whether the message of a duplicate key names the index of `_id`. The key's value follows that name.
fn is_about_id(message: &str) -> bool {
    message.split("dup key:").next().is_some_and(|it| it.contains(" _id_ "))
}

/// An account may have rights to the sink's own collection only.
fn is_unauthorised(error: &Error) -> bool {
    matches!(&*error.kind, ErrorKind::Command(it) if it.code == UNAUTHORISED)
}

fn bson(value: &Value) -> Bson {
    match value {
        Value::Undefined | Value::Null => Bson::Null,
        Value::Bool(flag) => Bson::Boolean(*flag),
        Value::Int(number) => i64::try_from(*number).map_or(number.to_string().into(), Bson::Int64),
        Value::Float(number) => Bson::Double(*number),
        Value::Str(bytes) => match str::from_utf8(bytes) {
            Ok(text) => date(text).map_or_else(|| text.into(), Bson::DateTime),
            Err(_) => Binary { subtype: BinarySubtype::Generic, bytes: bytes.to_vec() }.into(),
        },
        Value::Array(items) => Bson::Array(items.iter().map(bson).collect()),
        Value::Map(fields) => {
            let fields =
                fields.iter().map(|(name, it)| (codec::printable(name).into_owned(), bson(it)));
            Bson::Document(fields.collect())
        }
    }
}

/// The time in a text that the SQL function `mongo_date` wrote.
fn date(text: &str) -> Option<DateTime> {
    DateTime::parse_rfc3339_str(text.strip_prefix("ISODate(")?.strip_suffix(')')?).ok()
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        // The driver refuses a document that is too large, or has a key that BSON cannot hold.
        let is_rejected = matches!(
            &*error.kind,
            ErrorKind::Bson(_) | ErrorKind::BsonSerialization(_)
        ) || matches!(&*error.kind, ErrorKind::Command(it) if REJECTIONS.contains(&it.code))
            || matches!(&*error.kind, ErrorKind::InvalidArgument { message, .. } if message.contains("document"));
        Self::of(is_rejected, error.kind.to_string())
    }
}
