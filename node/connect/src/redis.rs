//! Connections to Redis.

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, IntoConnectionInfo as _, RedisError, TlsCertificates};
use verge_runtime::files;

use crate::{Server, SetupError, web};

/// Makes connections to one server.
pub struct Connector(Client);

impl Connector {
    /// Prepares connections without making one.
    ///
    /// # Errors
    /// The URL or the authorities cannot be used.
    pub fn new(server: Server<'_>) -> Result<Self, SetupError> {
        web::install_provider();
        let refused = |error: RedisError| SetupError::Url(error.to_string());
        let mut info = server.url.into_connection_info().map_err(refused)?;
        if let Some(password) = server.password {
            let settings = info.redis_settings().clone().set_password(password);
            info = info.set_redis_settings(settings);
        }
        let client = match server.ca_file {
            Some(path) => {
                let pem = files::read("ca_file", path).map_err(SetupError::CaFile)?;
                let root_cert = Some(pem.into_bytes());
                Client::build_with_tls(info, TlsCertificates { client_tls: None, root_cert })
            }
            None => Client::open(info),
        };
        client.map(Self).map_err(refused)
    }

    /// Connects. The caller sets the time limit.
    ///
    /// # Errors
    /// The server is unreachable, or refuses.
    pub async fn connect(&self) -> Result<MultiplexedConnection, RedisError> {
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        self.0.get_multiplexed_async_connection_with_config(&config).await
    }
}
