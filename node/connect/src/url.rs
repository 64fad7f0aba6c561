//! Checks the URL of a server in the configuration.

use url::{Url, form_urlencoded};

/// Schemes whose clients take several hosts, separated by commas, and only a lower-case scheme.
const WITH_HOST_LISTS: [&str; 3] = ["mongodb", "postgres", "postgresql"];

/// Why a URL is refused. The message never repeats the URL, which may hold a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// It is malformed, or has none of these schemes.
    #[error("expected {}://HOST…", .0.join(":// or "))]
    Form(&'static [&'static str]),
    /// A client could choose the server.
    #[error("expected a host without placeholders")]
    Placeholder,
    /// `verge check` would print the password.
    #[error("holds a password: use secret_file or secret_env")]
    Password,
}

/// Checks that a URL has one of `schemes`, a constant host, and no password.
///
/// # Errors
/// The first of these that does not hold.
pub fn check(text: &str, schemes: &'static [&'static str]) -> Result<(), UrlError> {
    let malformed = || UrlError::Form(schemes);
    let (scheme, rest) = text.split_once("://").ok_or_else(malformed)?;
    let is_named = |it: &&&str| {
        **it == scheme || it.eq_ignore_ascii_case(scheme) && !WITH_HOST_LISTS.contains(it)
    };
    let scheme = schemes.iter().find(is_named).ok_or_else(malformed)?;
    let (authority, tail) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (account, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    if account.split_once(':').is_some_and(|(_, password)| !password.is_empty()) {
        return Err(UrlError::Password);
    }
    if hosts.contains('$') {
        return Err(UrlError::Placeholder);
    }
    let query = form_urlencoded::parse(tail.split_once('?').unwrap_or_default().1.as_bytes());
    let has = |names: [&str; 2]| {
        query.into_iter().any(|(name, value)| names.contains(&&*name) && !value.contains("${"))
    };
    if has(["password", "pass"]) {
        return Err(UrlError::Password);
    }
    let is_postgres = scheme.starts_with("postgres");
    for host in hosts.split(|ch| ch == ',' && WITH_HOST_LISTS.contains(scheme)) {
        // PostgreSQL also takes its host as a parameter, and an IPv6 address with a zone.
        let is_special = is_postgres && (has(["host", "hostaddr"]) || host.starts_with('['));
        if !is_special && (host.is_empty() || Url::parse(&format!("{scheme}://{host}")).is_err()) {
            return Err(malformed());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMES: &[&str] = &["https", "postgres", "mongodb"];

    #[test]
    fn urls_that_clients_take_are_accepted() {
        for url in [
            "https://h/cars/${clientid}?password=${password}",
            "HTTPS://[::1]:8443",
            "https://{s}.tiles.example/{z}/{x}/{y}.png",
            "postgres://verge@%2Frun%2Fpostgresql/fleet",
            "postgres://verge@/fleet?host=/run/postgresql",
            "postgres://verge@:5433/fleet?hostaddr=127.0.0.1",
            "postgres://verge@[fe80::1%25lo]/fleet",
            "mongodb://verge@a:27017,b:27017/fleet?replicaSet=rs0",
        ] {
            assert_eq!(check(url, SCHEMES), Ok(()), "{url}");
        }
    }

    #[test]
    fn passwords_variable_hosts_and_malformed_urls_are_refused() {
        for url in [
            "https://u:p@h",
            "mongodb://u:p#@a,b",
            "postgres://h/d?password=p",
            "postgres://h?p%61ss=p",
        ] {
            assert_eq!(check(url, SCHEMES), Err(UrlError::Password), "{url}");
        }
        for url in ["https://${clientid}.example", "https://h${path}", "https://h:${port}/"] {
            assert_eq!(check(url, SCHEMES), Err(UrlError::Placeholder), "{url}");
        }
        for url in [
            "",
            "h:1",
            "ftp://h",
            " https://h",
            "POSTGRES://h",
            "https:///a",
            "https://h:99999",
            "https://a:1,b:2",
            "postgres://u:p/q@h",
        ] {
            assert_eq!(check(url, SCHEMES), Err(UrlError::Form(SCHEMES)), "{url}");
        }
    }
}
