//! Connections to PostgreSQL, and parameters in text format.

mod tls;

use std::error::Error;

use bytes::{Bytes, BytesMut};
use tokio::task::JoinSet;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{Server, SetupError};

/// Makes connections to one server.
pub struct Connector {
    config: Config,
    /// What is tried if the server refuses the first attempt.
    fallback: Option<Config>,
    tls: MakeRustlsConnect,
}

/// A connection. Dropping it ends its task, even within a query.
pub struct Connection {
    /// Sends requests.
    pub client: Client,
    _task: JoinSet<()>,
}

impl Connector {
    /// Prepares connections without making one.
    ///
    /// # Errors
    /// The URL or the authorities cannot be used.
    pub fn new(server: Server<'_>) -> Result<Self, SetupError> {
        let (url, options) = tls::Options::take_from(server)?;
        let mut config: Config = url.parse().map_err(|error: tokio_postgres::Error| {
            SetupError::Url(error.source().unwrap_or(&error).to_string())
        })?;
        if let Some(password) = server.password {
            config.password(password);
        }
        let (first, second) = options.attempts();
        let with = |mode: SslMode| config.clone().ssl_mode(mode).to_owned();
        let tls = MakeRustlsConnect::new(options.client_config()?);
        Ok(Self { config: with(first), fallback: second.map(with), tls })
    }

    /// Connects. The caller sets the time limit.
    ///
    /// # Errors
    /// The server is unreachable, or refuses.
    pub async fn connect(&self) -> Result<Connection, tokio_postgres::Error> {
        let (client, driving) = match (self.config.connect(self.tls.clone()).await, &self.fallback)
        {
            (Err(first), Some(fallback)) => {
                // What the server said tells more than a failed handshake.
                let second = fallback.connect(self.tls.clone()).await;
                second
                    .map_err(|second| if first.as_db_error().is_some() { first } else { second })?
            }
            (connected, _) => connected?,
        };
        let mut task = JoinSet::new();
        // Its error reaches the client's next request.
        task.spawn(async { drop(driving.await) });
        Ok(Connection { client, _task: task })
    }
}

/// The marker of a statement's parameter, counted from 1.
#[must_use]
pub fn marker(number: usize) -> String {
    format!("${number}")
}

/// The text that the server converts to `value` in a column of this type.
#[must_use]
pub fn text_of(value: Bytes, of: &Type) -> Bytes {
    if *of == Type::BYTEA { format!("\\x{}", hex::encode(value)).into() } else { value }
}

/// A parameter that the server converts to whatever type the statement needs. `None` is NULL.
#[must_use]
pub fn parameter(value: Option<Bytes>) -> impl ToSql + Send + Sync {
    AsText(value)
}

#[derive(Debug)]
struct AsText(Option<Bytes>);

impl ToSql for AsText {
    fn to_sql(
        &self,
        of: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let Some(value) = self.0.clone() else { return Ok(IsNull::Yes) };
        out.extend_from_slice(&text_of(value, of));
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}
