//! Finds back ends whose settings work, and protect less than they seem to.

use url::{Host, Url};
use verge_config::Config;
use verge_config::security::{BackendKind, BackendSection};

/// One line for each such entry of the chain and of the sources.
pub(super) fn of_backends(config: &Config) -> impl Iterator<Item = String> {
    let lists = [("auth.chain", &config.auth.chain), ("authz.sources", &config.authz.sources)];
    lists.into_iter().flat_map(|(list, entries)| {
        let named = move |(index, entry)| Some(format!("{list}[{index}]: {}", weakness(entry)?));
        entries.iter().enumerate().filter_map(named)
    })
}

fn weakness(entry: &BackendSection) -> Option<&'static str> {
    let url = Url::parse(entry.url.as_ref().or(entry.jwks_url.as_ref())?.trim()).ok()?;
    let is_local = match url.host()? {
        Host::Domain(name) => {
            name == "localhost" || name.starts_with("127.") || name.starts_with("%2F")
        }
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    };
    let has_parameter = |wanted: &str| {
        url.query_pairs().any(|(name, it)| format!("{name}={it}").starts_with(wanted))
    };
    let has_secret = entry.secret_file.is_some() || entry.secret_env.is_some();
    let has_ca = entry.ca_file.is_some();
    Some(if entry.bind_dn.is_some() && !has_secret {
        "bind_dn has no password, so the search is anonymous: set secret_file"
    } else if url.scheme() == "http" && has_ca {
        "ca_file has no effect on an http:// URL: use https://"
    } else if is_local || has_ca {
        return None;
    } else if matches!(url.scheme(), "http" | "ldap") {
        "the connection is not encrypted: use https:// or ldaps://"
    } else if entry.kind == BackendKind::Postgres
        && has_parameter("sslmode=require")
        && !has_parameter("sslrootcert=")
    {
        "sslmode=require does not verify the server: use sslmode=verify-full"
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_server_without_verified_tls_is_a_warning() {
        for (kind, url, is_weak) in [
            (BackendKind::Http, "http://auth.example/${clientid}", true),
            (BackendKind::Http, "https://auth.example", false),
            (BackendKind::Http, "http://127.0.0.1:8080", false),
            (BackendKind::Ldap, "ldap://dir.example", true),
            (BackendKind::Postgres, "postgres://db.example/d?sslmode=require", true),
            (BackendKind::Postgres, "postgres://db.example/d?sslmode=verify-full", false),
        ] {
            let entry =
                BackendSection { kind, url: Some(url.to_owned()), ..BackendSection::default() };
            assert_eq!(weakness(&entry).is_some(), is_weak, "{url}");
        }
    }
}
