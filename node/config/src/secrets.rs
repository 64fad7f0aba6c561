//! Finds secrets that are written into the configuration itself, so that they are neither shown nor replicated.

use serde_json::Value;

/// What is shown in place of a secret.
pub const HIDDEN: &str = "(hidden)";

/// The ends of the names of headers, parameters and options whose values are secrets.
const SECRET_NAMES: [&str; 12] = [
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "authorization",
    "cookie",
    "credentials",
    "apikey",
    "api-key",
    "api_key",
    "key.pem",
];

/// The ends of names that have other uses too.
const AMBIGUOUS_NAMES: [&str; 7] = ["key", "auth", "pass", "pwd", "sig", "signature", "code"];

/// The keys whose entries the user names.
const MAPS: [&str; 3] = ["headers", "options", "body"];

/// How sure it is that a value is a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Secrecy {
    /// A constant header.
    Possible,
    /// It looks random, or has a name such as `key`.
    Likely,
    /// It has a name such as `password`, or is a URL's password.
    Certain,
}

/// Replaces each secret in the value of `key` by [`HIDDEN`]. Returns the highest secrecy among them.
pub fn conceal(key: &str, value: &mut Value) -> Option<Secrecy> {
    let name = key.rsplit('.').next().unwrap_or(key);
    match value {
        Value::Array(items) => items.iter_mut().filter_map(|item| conceal(name, item)).max(),
        Value::Object(fields) if MAPS.contains(&name) => {
            fields.iter_mut().filter_map(|(entry, value)| conceal_entry(name, entry, value)).max()
        }
        Value::Object(fields) => {
            fields.iter_mut().filter_map(|(name, value)| conceal(name, value)).max()
        }
        Value::String(text) if MAPS.contains(&name) => {
            of_template(text).inspect(|_| HIDDEN.clone_into(text))
        }
        Value::String(text) if name != "sql" && text.contains("://") => conceal_url(text),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}

/// A URL as logs and errors may show it.
#[must_use]
pub fn shown_url(url: &str) -> String {
    let mut url = url.to_owned();
    conceal_url(&mut url);
    url
}

fn conceal_entry(map: &str, name: &str, value: &mut Value) -> Option<Secrecy> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let secrecy = match map {
        _ if text.contains("${") => None,
        _ if text.starts_with("Bearer ") || text.starts_with("Basic ") => Some(Secrecy::Certain),
        "headers" if !name.eq_ignore_ascii_case("content-type") => {
            of_pair(name, &text).max(Some(Secrecy::Possible))
        }
        _ => of_pair(name, &text),
    };
    secrecy.inspect(|_| *value = HIDDEN.into())
}

fn conceal_url(url: &mut String) -> Option<Secrecy> {
    let (scheme, rest) = url.split_once("://")?;
    let (rest, query) =
        rest.split_once('?').map_or((rest, None), |(rest, query)| (rest, Some(query)));
    let mut found = None;
    let mut shown = |text: &str, secrecy: Option<Secrecy>| {
        found = found.max(secrecy);
        if secrecy.is_some() { HIDDEN } else { text }.to_owned()
    };
    // A password may have a `/` that its writer has not escaped.
    let has_account = |(account, _): &(&str, &str)| match account.split_once(':') {
        Some((user, password)) => !user.contains(['/', '[']) && !is_port_and_path(password),
        None => scheme.starts_with("http") && !account.contains('/'),
    };
    let (account, place) = match rest.rsplit_once('@').filter(has_account) {
        Some((account, place)) => (shown(account, Some(Secrecy::Certain)) + "@", place),
        None => (String::new(), rest),
    };
    let levels = place.split('/').enumerate();
    let levels = levels.map(|(depth, level)| {
        shown(level, (depth > 0 && looks_random(level)).then_some(Secrecy::Likely))
    });
    let mut text = format!("{scheme}://{account}{}", Vec::from_iter(levels).join("/"));
    for (index, parameter) in query.into_iter().flat_map(|query| query.split('&')).enumerate() {
        text.push(if index == 0 { '?' } else { '&' });
        let (name, value) = parameter.split_at(parameter.find('=').map_or(0, |at| at + 1));
        text += name;
        text += &shown(value, of_pair(name.trim_end_matches('='), value));
    }
    *url = text;
    found
}

fn is_port_and_path(text: &str) -> bool {
    text.split_once('/').is_some_and(|(port, _)| port.parse::<u16>().is_ok())
}

/// Of JSON or a form, in which a name is followed by its value.
fn of_template(text: &str) -> Option<Secrecy> {
    let words = text.split(|ch: char| ch.is_whitespace() || "\"':=&,".contains(ch));
    let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    words.windows(2).find(|pair| of_pair(pair[0], pair[1]).is_some()).map(|_| Secrecy::Likely)
}

fn of_pair(name: &str, value: &str) -> Option<Secrecy> {
    let name = name.to_ascii_lowercase();
    let is_among = |names: &[&str]| names.iter().any(|end| name.ends_with(end));
    if value.is_empty() || value.contains("${") {
        None
    } else if is_among(&SECRET_NAMES) {
        Some(Secrecy::Certain)
    } else {
        (is_among(&AMBIGUOUS_NAMES) && value.len() >= 8 || looks_random(value))
            .then_some(Secrecy::Likely)
    }
}

/// Whether it is long, and has a long run of letters and digits with both.
#[must_use]
pub fn looks_random(text: &str) -> bool {
    let is_mixed = |run: &str| {
        run.contains(|ch: char| ch.is_ascii_digit()) && run.contains(char::is_alphabetic)
    };
    let mut runs = text.split(|ch: char| !ch.is_ascii_alphanumeric());
    text.len() >= 20 && !text.contains("${") && runs.any(|run| run.len() >= 12 && is_mixed(run))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn security_secrets_are_found_and_hidden() {
        for (mut value, secrecy) in [
            (json!({"headers": {"Authorization": "hunter2"}}), Secrecy::Certain),
            (json!({"headers": {"x-login": "Bearer hunter2"}}), Secrecy::Certain),
            (json!({"headers": {"x-fleet": "hunter2"}}), Secrecy::Possible),
            (json!({"options": {"sasl.password": "hunter2"}}), Secrecy::Certain),
            (json!({"body": {"client_secret": "hunter2"}}), Secrecy::Certain),
            (json!({"body": r#"{"token": "hunter2", "row": ${.}}"#}), Secrecy::Likely),
            (json!({"url": "https://h/a?b=1&access_token=hunter2"}), Secrecy::Certain),
            (json!({"url": "https://h/hooks/hunter2hunter2hunter2"}), Secrecy::Likely),
            (json!({"url": "https://hunter2@h/"}), Secrecy::Certain),
            (json!({"dir": "s3://id:a/hunter2@bucket/lake"}), Secrecy::Certain),
        ] {
            assert_eq!(conceal("list", &mut value), Some(secrecy), "{value}");
            assert!(!value.to_string().contains("hunter2"), "{value}");
        }
    }

    #[test]
    fn other_values_stay_as_they_are() {
        for value in [
            json!({"headers": {"authorization": "Bearer ${secret}", "content-type": "text/csv"}}),
            json!({"options": {"group.id": "verge-telemetry-consumer", "ssl.key.location": "/etc/k.pem"}}),
            json!({"body": r#"{"token": "${secret}", "country_code": "de"}"#, "secret_file": "/etc/token"}),
            json!({"url": "https://h:8443/cars/a@b/${clientid}?token=${secret}&country_code=de&flag"}),
            json!({"url": "postgres://verge@db/fleet"}),
        ] {
            let mut shown = value.clone();
            assert_eq!((conceal("list", &mut shown), &shown), (None, &value));
        }
    }
}
