//! The command line.
//!
//! Every failure is one line on standard error. Exit status 2 means a setup error (a flag, a file,
//! a port); 1 means that the command ran and failed.

mod access;
mod api;
mod check;
mod ctl;
mod dead_letters;
mod drain;
mod fleet;
mod functions;
mod import;
mod init;
mod ledger;
mod mesh;
mod passwd;
mod pki;
mod program;
mod release;
mod rules;
mod run;
mod storage;
mod table;
mod warnings;

use std::future::Future;
use std::process::ExitCode;

use verge_config::Config;
use verge_model::feature::MissingFeature;
use verge_runtime::command::Failure;

pub use self::program::main;

/// The cargo features, and whether this build has each.
const FEATURES: &[(&str, bool)] = &[
    ("avro", cfg!(feature = "avro")),
    ("etsi", cfg!(feature = "etsi")),
    ("jq", cfg!(feature = "jq")),
    ("json-schema", cfg!(feature = "json-schema")),
    ("ldap", cfg!(feature = "ldap")),
    ("mysql", cfg!(feature = "mysql")),
    ("otlp", cfg!(feature = "otlp")),
    ("postgres", cfg!(feature = "postgres")),
    ("protobuf", cfg!(feature = "protobuf")),
    ("redis", cfg!(feature = "redis")),
    ("signatures", cfg!(feature = "signatures")),
    ("terminals", cfg!(feature = "terminals")),
];

/// The first key with which a node of these features would not start.
fn missing_feature(config: &Config, features: &[(&str, bool)]) -> Option<(String, MissingFeature)> {
    let lists = [("auth.chain", &config.auth.chain), ("authz.sources", &config.authz.sources)];
    let backends = lists.into_iter().flat_map(|(list, entries)| {
        entries
            .iter()
            .enumerate()
            .map(move |(index, it)| (format!("{list}[{index}].type"), it.kind.as_str()))
    });
    let traces = config.traces.otlp_url.iter().map(|_| ("traces.otlp_url".to_owned(), "otlp"));
    let signatures =
        config.signatures.is_on().then(|| ("signatures.roots".to_owned(), "signatures"));
    let (key, name) = backends
        .chain(traces)
        .chain(signatures)
        .find(|(_, name)| features.contains(&(name, false)))?;
    Some((key, MissingFeature::new(name)))
}

/// Runs a command that waits for the network.
fn wait_for(command: impl Future<Output = ExitCode>) -> ExitCode {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(command),
        Err(error) => {
            Failure::setup(format!("cannot start the async runtime: {error}")).report("verge")
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[test]
    fn check_names_a_missing_feature_and_the_command_that_builds_it() {
        let mut loader = verge_config::Loader::new();
        loader.set("auth.chain=[{type='builtin'}, {type='redis'}]").unwrap();
        let config = loader.resolve(verge_model::Role::Rsu).unwrap();
        assert_eq!(missing_feature(&config, &[("redis", true), ("otlp", false)]), None);
        let (key, missing) = missing_feature(&config, &[("redis", false)]).unwrap();
        assert_eq!(key, "auth.chain[1].type");
        assert!(missing.to_string().contains("\"redis\": `make build`"), "{missing}");
    }

    #[test]
    fn the_command_line_is_consistent() {
        program::Command::command().debug_assert();
    }

    #[test]
    fn commands_of_the_contract_parse() {
        for line in [
            "run",
            "run --config rsu.toml --node-id r1 --role rsu --data-dir d --listen tcp://127.0.0.1:1 \
             --listen tls://127.0.0.1:2 --mesh-listen 127.0.0.1:3 --join 127.0.0.1:4 --join \
             127.0.0.1:5 --admin 127.0.0.1:6 --position 48.1,11.5 --region south \
             --set mesh.dev=true --set uplink.select=a/#",
            "run --position -33.9,151.2",
            "check rsu.toml",
            "pki init",
            "pki init --ca ca",
            "pki issue node rsu-1 --ca ca --out certs --days 30",
            "pki issue server localhost 127.0.0.1",
            "pki issue client vehicle-7",
            "pki revoke certs/rsu-1.pem --ca ca",
            "passwd users car-7",
            "passwd users car-7 --iterations 50000",
            "passwd --delete users car-7",
            "passwd -D users car-7",
            "ctl nodes",
            "ctl --admin 127.0.0.1:1 ledger --json",
            "ctl sessions --page 2 --limit 10",
            "ctl kick vehicle-7",
            "ctl drain",
            "ctl reload",
            "init",
            "check --strict --config f",
            "pki crl",
            "run --join-token-file t",
            "ctl config set a=b --node n --dry-run",
            "bench --quick --only pairs,idle --peers verge,null --json a.json --svg a.svg",
            "bench run --target 127.0.0.1:1883 --pid 1 --shape fan-out --qos 1 --rate 1000",
            "bench null --listen 127.0.0.1:0",
        ] {
            let words = std::iter::once("verge").chain(line.split_whitespace());
            assert!(program::Command::try_parse_from(words).is_ok(), "{line}");
        }
        for line in ["", "run --nonsense", "ctl", "ctl kick", "pki issue node"] {
            let words = std::iter::once("verge").chain(line.split_whitespace());
            assert!(program::Command::try_parse_from(words).is_err(), "{line}");
        }
    }
}
