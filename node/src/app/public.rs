//! Gives `admin.public_listen` its TLS.

use std::sync::Arc;

use verge_config::Config;
use verge_config::sections::ClientCertificate;
use verge_service::admin::server::AdminServer;

use crate::listener::ListenError;
use crate::tls::live::Live;

pub(super) fn secure(
    server: AdminServer,
    live: Option<&Arc<Live>>,
    config: &Config,
) -> Result<AdminServer, ListenError> {
    if !config.admin.public_tls {
        return Ok(server);
    }
    let live = live.filter(|_| config.is_public_tls_of_listeners());
    let tls = live
        .map(|live| live.tcp_config_asking(Box::new(|| ClientCertificate::None)))
        .transpose()?;
    Ok(server.with_public_tls(tls.map(Arc::new)))
}
