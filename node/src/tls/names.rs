//! The hosts for which the listeners' certificates are valid.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

/// Subject alternative names in lower case: the DNS names first, and addresses as they stand in a URL.
#[derive(Debug, Default)]
pub(crate) struct ServerNames {
    names: Vec<String>,
}

fn names_in(certificate: &CertificateDer<'_>) -> Option<Vec<String>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let all = &parsed.subject_alternative_name().ok()??.value.general_names;
    let (mut names, mut addresses) = (Vec::new(), Vec::new());
    for name in all {
        if let GeneralName::DNSName(name) = name {
            names.push(name.to_ascii_lowercase());
        } else if let GeneralName::IPAddress(bytes) = name {
            let v4 = <[u8; 4]>::try_from(*bytes).map(|it| IpAddr::from(it).to_string());
            let v6 = <[u8; 16]>::try_from(*bytes).map(|it| format!("[{}]", IpAddr::from(it)));
            addresses.extend(v4.or(v6).ok());
        }
    }
    Some([names, addresses].concat())
}

fn is_match(pattern: &str, host: &str) -> bool {
    pattern == host
        || pattern.strip_prefix("*.").is_some_and(|parent| {
            host.split_once('.').is_some_and(|(_, of_host)| of_host == parent)
        })
}

impl ServerNames {
    /// Adds the names of a certificate. With `asked`, it is shown only to clients that ask for that name.
    pub(super) fn add(&mut self, certificate: &CertificateDer<'_>, asked: Option<&str>) {
        let names = names_in(certificate).unwrap_or_default().into_iter();
        self.names.extend(names.filter_map(|name| match asked {
            Some(asked) if is_match(&name, asked) => Some(asked.to_owned()),
            Some(asked) => is_match(asked, &name).then_some(name),
            None => Some(name),
        }));
    }

    #[cfg(test)]
    pub(crate) fn of_texts(names: &[&str]) -> Self {
        Self { names: names.iter().map(|name| (*name).to_owned()).collect() }
    }

    /// Those that a client can dial.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str).filter(|name| !name.contains('*'))
    }

    pub(crate) fn covers(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        self.names.iter().any(|pattern| is_match(pattern, &host))
    }
}
