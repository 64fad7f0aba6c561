//! Finds what would keep a node from starting, without binding a port or opening its store.

use verge_config::Config;
use verge_service::admin::guard::Rules;
use verge_service::fleet::unreadable_files;
use verge_service::mesh::links::identity_anew;
use verge_service::telemetry::Level;

use crate::access::State;
use crate::listener::advertise::Advertiser;
use crate::tls::live::Material;

/// One line for each file or value that cannot be used.
pub(crate) fn problems(config: &Config) -> Vec<String> {
    let has_tls = config.listeners.iter().any(|it| it.url.0.scheme.has_tls());
    let ca = config.fleet.ca_dir.as_deref().map(|dir| verge_mesh::pki::CaFolder {
        dir,
        key_passphrase_file: config.fleet.ca_key_passphrase_file.as_deref(),
    });
    let unusable = [
        has_tls.then(|| line(Material::load(&config.tls))).flatten(),
        config.mesh.is_on().then(|| line(identity_anew(&config.mesh, &config.node.id))).flatten(),
        ca.and_then(|it| line(it.check())).map(|it| format!("fleet.ca_dir: {it}")),
        line(State::load(config, None)),
        line(Rules::load(config)),
        line(Level::of(&config.log)),
    ];
    let mut lines = unreadable_files(config);
    for line in unusable.into_iter().flatten() {
        let key = line.split([' ', ':']).next();
        if !lines.iter().any(|known| known.split(' ').next() == key) {
            lines.push(line);
        }
    }
    lines
}

/// The same, with rules that miss whom they mean, and what would keep vehicles from being sent to the node.
pub(crate) fn problems_and_advice(config: &Config) -> Vec<String> {
    let material = config.uses_tls().then(|| Material::load(&config.tls));
    let names = material.iter().flatten().next().map(Material::names);
    let mut lines = problems(config);
    // `problems` reads the certificate only for a listener.
    lines.extend(material.and_then(line).filter(|_| lines.is_empty()));
    lines.extend(crate::access::slips(config));
    lines.extend(Advertiser { config, names, grant: None }.problems());
    lines
}

fn line<T>(outcome: Result<T, impl ToString>) -> Option<String> {
    outcome.err().map(|it| it.to_string())
}
