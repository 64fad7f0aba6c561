//! Gives `admin.public_listen` its TLS.

use std::sync::Arc;

use verge_config::internal::Configuration;
use verge_config::sections::ClientCertificate;
use verge_service::admin::server::AdminServer;

use crate::listener::ListenError;
use crate::tls::live::{Live, Material};

/// Returns the listeners' certificates too, which it reads if no listener has.
pub(super) fn secure(
    server: AdminServer,
    live: Option<Arc<Live>>,
    config: &Configuration,
) -> Result<(AdminServer, Option<Arc<Live>>), ListenError> {
    if !config.is_public_tls_of_listeners() {
        let has_tls = config.added.admin.public_tls;
        return Ok((if has_tls { server.with_public_tls(None) } else { server }, live));
    }
    let live = live.map_or_else(|| Material::load(&config.tls).map(Live::new), Ok)?;
    let tls = live.tcp_config_asking(Box::new(|| ClientCertificate::None))?;
    Ok((server.with_public_tls(Some(Arc::new(tls))), Some(live)))
}
