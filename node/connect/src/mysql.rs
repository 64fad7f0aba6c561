//! Connections to MySQL and MariaDB.

use mysql_async::{Conn, Opts, OptsBuilder, SslOpts};

use crate::{Server, SetupError, web};

/// Makes connections to one server.
pub struct Connector(Opts);

impl Connector {
    /// Prepares connections without making one.
    ///
    /// # Errors
    /// The URL or the authorities cannot be used.
    pub fn new(server: Server<'_>) -> Result<Self, SetupError> {
        web::install_provider();
        let options = Opts::from_url(server.url).map_err(|it| SetupError::Url(it.to_string()))?;
        let mut options =
            OptsBuilder::from_opts(options).pass(server.password).prefer_socket(false);
        if server.ca_file.is_some() {
            let roots = web::roots(server.ca_file)
                .map_err(|cause| SetupError::CaFile(format!("ca_file: {cause}")))?;
            let tls = SslOpts::default()
                .with_root_certs(roots.iter().map(|der| der.to_vec().into()).collect());
            options = options.ssl_opts(tls.with_disable_built_in_roots(true));
        }
        Ok(Self(options.into()))
    }

    /// Connects. The caller sets the time limit.
    ///
    /// # Errors
    /// The server is unreachable, or refuses.
    pub async fn connect(&self) -> Result<Conn, mysql_async::Error> {
        Conn::new(self.0.clone()).await
    }
}

/// The marker of a statement's parameter.
#[must_use]
pub fn marker(_number: usize) -> String {
    "?".to_owned()
}
