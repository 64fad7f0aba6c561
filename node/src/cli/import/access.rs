//! Gives each listener the certificates, passwords and permissions that it has in Mosquitto.
//!
//! What all listeners share is written once, for the node.

use toml::{Table, Value, toml};

use super::file::Line;
use super::listener::Listener;
use super::report::Report;

/// What proves the name of a listener's clients.
#[derive(Clone, PartialEq)]
enum Proof {
    Nothing,
    Certificate,
    Passwords(String),
}

/// The section `[tls]`. It also completes the listeners' entries.
pub(super) fn tls(listeners: &mut [Listener], report: &mut Report) -> Table {
    for listener in listeners.iter_mut().filter(|it| !it.has_tls()) {
        let Listener { cafile, capath, crlfile, require_certificate, use_identity, .. } = listener;
        for line in [cafile, capath, crlfile, require_certificate, use_identity]
            .into_iter()
            .filter_map(Option::take)
        {
            report.left_out(&line, "it has no effect on a listener without certfile");
        }
    }
    let secure: Vec<&Listener> = listeners.iter().filter(|it| it.has_tls()).collect();
    let (asking, others): (Vec<&Listener>, Vec<&Listener>) =
        secure.iter().partition(|it| it.require_certificate.is_some());
    let mut section = Table::new();
    let mut share = |key: &str, listeners: &[&Listener], option: fn(&Listener) -> Option<&Line>| {
        let Some(first) = listeners.iter().find_map(|it| option(it)) else { return };
        for other in listeners.iter().map(|it| option(it)) {
            if other.is_none_or(|line| line.value != first.value) {
                let cause = format!("listeners differ in it, and the node has one tls.{key}");
                report.refuse(other.unwrap_or(first), &cause);
            }
        }
        section.insert(key.to_owned(), first.value.as_str().into());
    };
    share("cert", &secure, |it| it.certfile.as_ref());
    share("key", &secure, |it| it.keyfile.as_ref());
    share("client_ca", &asking, |it| it.cafile.as_ref());
    share("client_crl", &asking, |it| it.crlfile.as_ref());
    for listener in &asking {
        match (&listener.capath, &listener.cafile, &listener.require_certificate) {
            (Some(line), ..) => report.refuse(line, "join its certificates into one cafile"),
            (None, None, Some(line)) => report.refuse(line, "its listener has no cafile"),
            _ => {}
        }
    }
    for listener in &others {
        if let Some(line) = &listener.use_identity {
            report.refuse(line, "without require_certificate, Mosquitto refuses every client");
        }
        for line in listener.capath.iter().chain(&listener.crlfile) {
            report.left_out(line, "its listener asks for no certificates");
        }
        // Mosquitto also completes its own chain from this file.
        if let Some(line) = &listener.cafile {
            let value = Value::from(line.value.as_str());
            if *section.entry("client_ca").or_insert(value.clone()) != value {
                report.left_out(line, "tls.cert must hold the server's intermediate certificates");
            }
        }
    }
    if !asking.is_empty() {
        section.insert("client_certificate".into(), "required".into());
        for listener in
            listeners.iter_mut().filter(|it| it.has_tls() && it.require_certificate.is_none())
        {
            listener.set("client_certificate", "none");
        }
    }
    section
}

/// The section `[auth]`. It also completes the listeners' entries.
pub(super) fn auth(listeners: &mut [Listener]) -> Table {
    let proof = |listener: &Listener| match &listener.security.password_file {
        // Mosquitto then ignores the password file.
        _ if listener.use_identity.is_some() => Proof::Certificate,
        Some(line) => Proof::Passwords(line.value.clone()),
        None => Proof::Nothing,
    };
    let anonymous = |listener: &Listener| {
        let is_allowed = listener.allow_anonymous.or(listener.security.allow_anonymous);
        if is_allowed == Some(true) && listener.use_identity.is_none() { "always" } else { "never" }
    };
    let usual =
        if listeners.iter().all(|it| anonymous(it) == "always") { "always" } else { "never" };
    let mut section = toml! { allow_anonymous = usual };
    for listener in listeners.iter_mut().filter(|it| anonymous(it) != usual) {
        listener.set("allow_anonymous", "always");
    }
    let proofs: Vec<Proof> = listeners.iter().map(proof).collect();
    // Without a chain, a certificate would name its client.
    let is_simple = proofs.windows(2).all(|pair| pair[0] == pair[1])
        && listeners.iter().all(|listener| listener.require_certificate.is_none())
        // An ACL file sees unverified names only on a listener that trusts them.
        && !(proofs.first() == Some(&Proof::Nothing) && listeners.iter().any(|listener| listener.security.acl_file.is_some()));
    if is_simple {
        if let Some(Proof::Passwords(path)) = proofs.first() {
            section.insert("users_file".into(), path.as_str().into());
        }
        return section;
    }
    let mut chain: Vec<(&Proof, Table)> = Vec::new();
    for (listener, proof) in listeners.iter_mut().zip(&proofs) {
        let name = format!("passwords_{}", chain.len() + 1);
        let link = match proof {
            Proof::Nothing => {
                listener.set("trust_username", true);
                continue;
            }
            Proof::Certificate => toml! { type = "certificate" name = "certificate" },
            Proof::Passwords(path) => {
                toml! { type = "password_file" name = name path = (path.as_str()) }
            }
        };
        let place = chain.iter().position(|(of, _)| *of == proof).unwrap_or(chain.len());
        chain.extend((place == chain.len()).then_some((proof, link)));
        listener.set("auth", vec![chain[place].1["name"].clone()]);
    }
    if !chain.is_empty() {
        section.insert(
            "chain".into(),
            chain.into_iter().map(|(_, link)| link).collect::<Vec<_>>().into(),
        );
    }
    section
}

/// The section `[authz]`. It also completes the listeners' entries.
pub(super) fn authz(
    listeners: &mut [Listener],
    check_retain_source: Option<&Line>,
    report: &mut Report,
) -> Result<Table, String> {
    let files: Vec<Option<Line>> =
        listeners.iter().map(|it| it.security.acl_file.clone()).collect();
    let first = files.iter().flatten().next();
    for listener in &mut *listeners {
        let Some(line) = listener.mount_point.clone() else { continue };
        match line.value.ends_with('/') {
            true => {}
            false if first.is_some() => report.refuse(&line, "a mountpoint must end with /"),
            false => report.note(&line, "a mountpoint ends with / here, so one was added"),
        }
        let prefix = line.value.strip_suffix('/').unwrap_or(&line.value).replace('$', "${$}");
        listener.set("mountpoint", format!("{prefix}/"));
    }
    let mut section = Table::new();
    let Some(first) = first else { return Ok(section) };
    // Only a listener's own file sees the mountpoint, as in Mosquitto.
    let is_shared = files.iter().all(|it| it.as_ref().is_some_and(|it| it.value == first.value))
        && listeners.iter().all(|it| it.mount_point.is_none());
    if is_shared {
        section.insert("acl_file".into(), first.value.as_str().into());
    } else {
        for (listener, file) in listeners.iter_mut().zip(&files) {
            listener
                .keys
                .extend(file.iter().map(|it| ("acl_file".to_owned(), it.value.as_str().into())));
        }
    }
    let checks = check_retain_source.map(Line::flag).transpose()?.unwrap_or(true);
    if files.iter().all(Option::is_some) {
        section.extend(checks.then(|| ("check_retain_source".to_owned(), true.into())));
        return Ok(section);
    }
    section.insert("no_match".into(), "allow".into());
    report.note(
        first,
        "it applies to its listener only; a listener without acl_file allows everything",
    );
    if checks {
        let cause = "check_retain_source, which is on by default, needs an acl_file on every listener; \
                     set it to false, or give the others a file with `pattern readwrite #`";
        report.refuse(check_retain_source.unwrap_or(first), cause);
    }
    Ok(section)
}
