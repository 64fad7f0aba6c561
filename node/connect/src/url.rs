//! Checks the URL of a server in the configuration.

use url::form_urlencoded;

/// Schemes whose clients take several hosts, separated by commas, and only a lower-case scheme.
const WITH_HOST_LISTS: [&str; 3] = ["mongodb", "postgres", "postgresql"];

/// Schemes whose clients ignore white space around a URL.
const TRIMMED: [&str; 3] = ["ldap", "mysql", "redis"];

/// Why a URL is refused. The message never repeats the URL, which may hold a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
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

/// Checks the URL of a server whose password has a key of its own: [`check_endpoint`], and no
/// password in the query.
///
/// # Errors
/// The first of these that does not hold.
pub fn check(text: &str, schemes: &'static [&'static str]) -> Result<(), UrlError> {
    check_endpoint(text, schemes)?;
    let is_literal = |value: &str| !value.is_empty() && !value.contains("${");
    match has_parameter(text, ["password", "pass"], is_literal) {
        true => Err(UrlError::Password),
        false => Ok(()),
    }
}

/// Checks that a URL has one of `schemes`, a constant host, and no password before the host.
///
/// # Errors
/// The first of these that does not hold.
pub fn check_endpoint(text: &str, schemes: &'static [&'static str]) -> Result<(), UrlError> {
    let malformed = || UrlError::Form(schemes);
    let is_trimmed = |it: &&str| TRIMMED.iter().any(|scheme| it.starts_with(scheme));
    let text = Some(text.trim()).filter(is_trimmed).unwrap_or(text);
    let (scheme, rest) = text.split_once("://").ok_or_else(malformed)?;
    let is_named = |it: &&&str| {
        **it == scheme || it.eq_ignore_ascii_case(scheme) && !WITH_HOST_LISTS.contains(it)
    };
    let scheme = schemes.iter().find(is_named).ok_or_else(malformed)?;
    let is_postgres = scheme.starts_with("postgres");
    // PostgreSQL's client reads the account up to the first `@`, also past a `/`.
    let start = rest.find('@').filter(|_| is_postgres).unwrap_or(0);
    let end = rest[start..].find(['/', '?']).map_or(rest.len(), |end| start + end);
    let (account, hosts) = rest[..end].rsplit_once('@').unwrap_or(("", &rest[..end]));
    if account.split_once(':').is_some_and(|(_, password)| !password.is_empty()) {
        return Err(UrlError::Password);
    }
    // HTTP clients take what precedes a `#` for the host.
    let before_fragment = account.split_once('#').unwrap_or_default().0;
    if hosts.contains('$') || before_fragment.contains('$') {
        return Err(UrlError::Placeholder);
    }
    if is_postgres && has_parameter(text, ["host", "hostaddr"], |_| true) {
        return Ok(());
    }
    let mut hosts = hosts.split(|ch| ch == ',' && WITH_HOST_LISTS.contains(scheme));
    hosts.all(is_host_and_port).then_some(()).ok_or_else(malformed)
}

fn has_parameter(url: &str, names: [&str; 2], is_wanted: impl Fn(&str) -> bool) -> bool {
    form_urlencoded::parse(url.split_once('?').unwrap_or_default().1.as_bytes())
        .any(|(name, value)| names.contains(&&*name) && is_wanted(&value))
}

/// Less strict than the URL standard, because resolvers also take `web.1` and IPv6 zones.
fn is_host_and_port(text: &str) -> bool {
    let text = text.split_once('#').map_or(text, |(before, _)| before);
    let (host, port) = match text.strip_prefix('[') {
        Some(address) => address.split_once(']').unwrap_or_default(),
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let is_port = |port: &str| port.is_empty() || port.parse::<u16>().is_ok();
    !host.is_empty()
        && !host
            .contains(|ch: char| ch.is_whitespace() || ch.is_control() || "<>[]\\^|".contains(ch))
        && (port.is_empty() || port.strip_prefix(':').is_some_and(is_port))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMES: &[&str] = &["https", "postgres", "mongodb", "redis"];

    #[test]
    fn urls_that_clients_take_are_accepted() {
        for url in [
            "https://h/cars/${clientid}?password=${password}",
            "HTTPS://[::1]:8443",
            "https://[fe80::1%1]:8443/a",
            "https://web.1:8443#top",
            "https://h/?user=default&password=",
            " redis://h:6379 ",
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
    fn an_endpoint_may_have_any_query() {
        assert_eq!(check_endpoint("https://h/a?pass=1&password=p", SCHEMES), Ok(()));
        assert_eq!(check_endpoint("https://u:p@h", SCHEMES), Err(UrlError::Password));
    }

    #[test]
    fn passwords_variable_hosts_and_malformed_urls_are_refused() {
        for url in [
            "https://u:p@h",
            "mongodb://u:p#@a,b",
            "postgres://u:12/p@h/d",
            "postgres://h/d?password=p",
            "postgres://h?p%61ss=p",
        ] {
            assert_eq!(check(url, SCHEMES), Err(UrlError::Password), "{url}");
        }
        for url in [
            "https://${clientid}.example",
            "https://h${path}",
            "https://h:${port}/",
            "https://${clientid}#@h",
        ] {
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
            "https://[::1",
            "https://a b",
        ] {
            assert_eq!(check(url, SCHEMES), Err(UrlError::Form(SCHEMES)), "{url}");
        }
    }
}
