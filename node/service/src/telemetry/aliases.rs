//! Applies log directives that name a module's released path to its present one.

use tracing_subscriber::filter::Targets;

/// Released and present log targets.
const MOVED: &[(&str, &str)] = &[
    ("verge::access::crl", "verge_service::access::crl"),
    ("verge::access::ocsp", "verge_service::access::ocsp"),
    ("verge::access::settings", "verge_service::access::settings"),
    ("verge::admin::audit", "verge_service::admin::audit"),
    ("verge::admin::guard", "verge_service::admin::guard"),
    ("verge::admin::remote", "verge_service::admin::remote"),
    ("verge::admin::server", "verge_service::admin::server"),
    ("verge::app::listeners", "verge::reload"),
    ("verge::authn", "verge::access::users"),
    ("verge::authn::users_file", "verge_service::access::users_file"),
    ("verge::config", "verge_config"),
    ("verge::descriptors", "verge_runtime::descriptors"),
    ("verge::mesh::names", "verge_service::mesh::names"),
    ("verge::systemd", "verge_runtime::systemd"),
    ("verge::telemetry", "verge_service::telemetry"),
    ("verge::tools::client", "verge_client"),
    ("verge::tools::demo", "verge_tools::demo"),
    ("verge_broker_core::extension::v2x", "verge_warnings::v2x"),
    ("verge_broker_core::sql", "verge_broker_core::rules"),
    ("verge_broker_core::warnings", "verge_warnings"),
    ("verge_cloud::delta", "verge_lake::delta"),
    ("verge_cloud::receive", "verge_lake::commit"),
    ("verge_cloud::tables", "verge_lake::tables"),
    ("verge_cloud::upkeep", "verge_lake::upkeep"),
];

/// Adds a directive for each moved module that one of `given` would have matched.
pub(super) fn with_aliases(given: &Targets) -> Targets {
    let mut directives: Vec<_> = given.iter().collect();
    // A later directive replaces an earlier one, so the most specific goes last.
    directives.sort_by_key(|(target, _)| target.len());
    let aliases = directives.into_iter().flat_map(|(target, level)| {
        MOVED.iter().filter(move |(_, new)| !new.starts_with(target)).filter_map(
            move |(old, new)| {
                let below = if old.starts_with(target) { "" } else { target.strip_prefix(old)? };
                Some((format!("{new}{below}"), level))
            },
        )
    });
    given.clone().with_targets(aliases).with_targets(given.iter())
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_released_directive_reaches_the_module_that_moved() {
        let shows = |directives: &str, target| {
            with_aliases(&directives.parse().unwrap()).would_enable(target, &Level::DEBUG)
        };
        assert!(shows("verge_cloud=debug", "verge_lake::commit"));
        assert!(shows("verge_cloud::upkeep::clean=debug", "verge_lake::upkeep::clean"));
        assert!(!shows("verge_cloud::upkeep::clean=debug", "verge_lake::upkeep"));
        assert!(!shows("verge_cloud::receive=warn,verge_cloud=debug", "verge_lake::commit"));
        assert!(!shows("verge_lake::commit=warn,verge_cloud=debug", "verge_lake::commit"));
        assert!(!shows("verge=debug,verge_lake=warn", "verge_lake::commit"));
    }
}
