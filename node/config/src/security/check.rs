//! Validates the security sections. A key that would be ignored is an error.

use std::collections::BTreeSet;

use verge_access::Template;
use verge_model::principal::is_valid_part;
use verge_model::wire::Scheme;

use super::BackendKind::{self, Builtin, Certificate, File, Http, Jwt, Ldap, PasswordFile};
use super::BackendSection;
use crate::check::wrong;
use crate::error::ConfigError;
use crate::keys::Kind;
use crate::sections::{AdminSection, ClientCertificate, Config, ListenerSection};

/// Most links of the chain, and most sources.
const BACKENDS_MAX: usize = 32;

/// Largest pool of one back end.
const POOL_SIZE_MAX: u16 = 256;

/// Most entries of `realms`.
const REALMS_MAX: usize = 4_096;

/// Most URLs of revocation lists, for clients and for the mesh each.
const CRL_URLS_MAX: usize = 32;

pub(crate) fn check(config: &Config) -> Result<(), ConfigError> {
    for (list, entries) in
        [("auth.chain", &config.auth.chain), ("authz.sources", &config.authz.sources)]
    {
        if entries.len() > BACKENDS_MAX {
            return wrong(format!("{list}: at most {BACKENDS_MAX} entries"));
        }
        for (index, entry) in entries.iter().enumerate() {
            backend(list, entry, config)
                .or_else(|cause| wrong(format!("{list}[{index}]{cause}")))?;
        }
    }
    for section in &config.listeners {
        let url = &section.url.0;
        listener(section, config).or_else(|cause| wrong(format!("listener {url}: {cause}")))?;
    }
    clients(config).and(revocation(config)).and(admin(&config.admin)).or_else(wrong)
}

fn clients(config: &Config) -> Result<(), String> {
    let is_unnamed = |name: &str| name.is_empty() || name.trim_end_matches('*').contains('*');
    let has_file = |it: &ListenerSection| it.acl_file.is_some() || config.authz.acl_file.is_some();
    let delay = config.auth.failure_delay_max.0.0;
    Err(if config.realms.len() > REALMS_MAX {
        format!("realms: at most {REALMS_MAX} entries")
    } else if let Some(index) = config.realms.iter().position(|it| is_unnamed(&it.name)) {
        format!("realms[{index}].name: expected a realm, or the start of one and *")
    } else if config.authz.check_retain_source && !config.listeners.iter().all(has_file) {
        "authz.check_retain_source: needs authz.acl_file, or acl_file on every listener".to_owned()
    } else if delay > std::time::Duration::from_secs(60) {
        "auth.failure_delay_max: at most 60s".to_owned()
    } else {
        return Ok(());
    })
}

fn backend(list: &str, entry: &BackendSection, config: &Config) -> Result<(), String> {
    let kind = entry.kind;
    let tree = |section| serde_json::to_value(section).unwrap_or_default();
    let (given, defaults) =
        (tree(entry), tree(&BackendSection { kind, ..BackendSection::default() }));
    if let Some(Kind::Choice(types)) = crate::keys::kind(&format!("{list}.type"))
        && !types.contains(&kind.as_str())
    {
        return Err(format!(".type: expected one of {}", types.join(", ")));
    }
    for (key, value) in given.as_object().into_iter().flatten() {
        let applies = crate::keys::find(&format!("{list}.{key}"))
            .is_some_and(|key| key.applies_to(kind.as_str()));
        if !applies && *value != defaults[key] {
            return Err(format!(".{key}: does not apply to type \"{}\"", kind.as_str()));
        }
    }
    if let Some(key) = required(kind).iter().find(|key| given[**key].is_null()) {
        return Err(format!(": type \"{}\" needs the key '{key}'", kind.as_str()));
    }
    let secrets =
        usize::from(entry.secret_file.is_some()) + usize::from(entry.secret_env.is_some());
    let keys = usize::from(entry.public_key_file.is_some()) + usize::from(entry.jwks_url.is_some());
    let complaint = if secrets > 1 {
        ": set secret_file or secret_env, not both"
    } else if kind == Jwt && secrets + keys != 1 {
        ": set exactly one of secret_file, secret_env, public_key_file and jwks_url"
    } else if kind == PasswordFile && entry.path.is_none() && config.auth.users_file.is_none() {
        ": set path, or auth.users_file"
    } else if entry
        .realm
        .as_deref()
        .is_some_and(|it| it.is_empty() || !is_valid_part(it) || it.contains(['/', '+', '#']))
    {
        ".realm: expected a name without /, + or #"
    } else if entry.realm.as_deref().is_some_and(|realm| realm.contains("${")) {
        ".realm: takes no placeholder: give each realm a link of its own"
    } else if !entry.audience.is_empty() && entry.verify_claims.contains_key("aud") {
        ": set audience or verify_claims.aud, not both"
    } else if !(1..=POOL_SIZE_MAX).contains(&entry.pool_size) {
        ".pool_size: from 1 to 256"
    } else if entry.timeout.0.0.is_zero() {
        ".timeout: at least 1ms"
    } else {
        ""
    };
    if !complaint.is_empty() {
        return Err(complaint.to_owned());
    }
    let schemes: &[&str] = match kind {
        BackendKind::Postgres => &["postgres", "postgresql"],
        BackendKind::Mysql => &["mysql"],
        BackendKind::Redis => &["redis", "rediss"],
        Ldap => &["ldap", "ldaps"],
        Http | Jwt | Certificate | PasswordFile | File | Builtin => &["http", "https"],
    };
    let urls = [(".url", &entry.url), (".jwks_url", &entry.jwks_url)];
    urls.into_iter().try_for_each(|(key, it)| it.iter().try_for_each(|it| url(key, it, schemes)))
}

fn required(kind: BackendKind) -> &'static [&'static str] {
    match kind {
        File => &["path"],
        Http => &["url"],
        BackendKind::Postgres | BackendKind::Mysql | BackendKind::Redis => &["url", "query"],
        Ldap => &["url", "base_dn"],
        Certificate | PasswordFile | Builtin | Jwt => &[],
    }
}

fn url(key: &str, text: &str, schemes: &'static [&'static str]) -> Result<(), String> {
    verge_connect::url::check(text, schemes).map_err(|cause| format!("{key}: {cause}"))
}

fn listener(section: &ListenerSection, config: &Config) -> Result<(), String> {
    let links = config.auth.chain.iter().map(BackendSection::name);
    if let Some(name) = section.auth.iter().find(|name| !links.clone().any(|link| link == *name)) {
        return Err(format!("auth: auth.chain has no link named {name:?}"));
    }
    if let Some(text) = &section.mountpoint {
        Template::parse(text, &[]).map_err(|cause| format!("mountpoint: {cause}"))?;
        let is_reserved = text.starts_with('$') && !text.starts_with("${");
        if !text.ends_with('/') || text.contains(['+', '#', '\0']) || is_reserved {
            return Err("mountpoint: must end with /, without wildcards or a leading $".to_owned());
        }
    }
    if section.trust_username && !section.auth.is_empty() {
        return Err("set trust_username or auth, not both".to_owned());
    }
    if section.acl_file.is_some() && section.url.0.authority.ends_with(":0") {
        return Err("acl_file: needs a fixed port".to_owned());
    }
    if let Some(mode) = section.client_certificate {
        if !matches!(section.url.0.scheme, Scheme::Tls | Scheme::Wss) {
            return Err("client_certificate: needs a tls:// or wss:// listener".to_owned());
        }
        if mode != ClientCertificate::None
            && config.tls.client_certificate == ClientCertificate::None
        {
            return Err(
                "client_certificate: set tls.client_certificate to optional or required".to_owned()
            );
        }
    }
    if !section.url.0.scheme.has_path() && (section.origins.is_some() || section.forwarded_for) {
        return Err("origins and forwarded_for require a ws:// or wss:// listener".to_owned());
    }
    Ok(())
}

fn revocation(config: &Config) -> Result<(), String> {
    let section = &config.revocation;
    let lists = [
        ("revocation.client_crl_urls", section.client_crl_urls.as_slice()),
        ("revocation.mesh_crl_urls", section.mesh_crl_urls.as_slice()),
        ("revocation.ocsp_url", section.ocsp_url.as_slice()),
        ("revocation.mesh_ocsp_url", section.mesh_ocsp_url.as_slice()),
    ];
    for (key, urls) in lists {
        if urls.len() > CRL_URLS_MAX {
            return Err(format!("{key}: at most {CRL_URLS_MAX} URLs"));
        }
        urls.iter().try_for_each(|text| url(key, text, &["http", "https"]))?;
    }
    if section.refresh.0.0.as_secs() == 0 {
        return Err("revocation.refresh: at least 1s".to_owned());
    }
    Ok(())
}

fn admin(section: &AdminSection) -> Result<(), String> {
    if section.cert.is_some() != section.key.is_some() {
        return Err("admin.cert and admin.key: set both, or neither".to_owned());
    }
    if section.operators.is_empty() == section.users_file.is_some() {
        return Err("admin.operators and admin.users_file: set both, or neither".to_owned());
    }
    if let Some(key) =
        section.api_keys.iter().find(|it| it.secret_file.is_some() == it.secret_env.is_some())
    {
        return Err(format!("admin.api_keys {:?}: set secret_file or secret_env", key.name));
    }
    let mut seen = BTreeSet::new();
    let keys = section.api_keys.iter().map(|key| &key.name);
    match keys.chain(section.operators.iter().map(|it| &it.name)).find(|name| !seen.insert(*name)) {
        Some(name) => Err(format!("admin.api_keys and admin.operators name {name:?} twice")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use verge_model::Role;

    use crate::Loader;

    #[test]
    fn security_a_key_that_would_be_ignored_is_refused_and_no_password_is_repeated() {
        for (setting, wanted) in [
            ("auth.chain=[{type='jwt'}]", "auth.chain[0]: set exactly one of"),
            ("auth.chain=[{type='file', path='a'}]", "auth.chain[0].type: expected one of"),
            ("auth.chain=[{type='builtin', query='x'}]", "auth.chain[0].query: does not apply"),
            ("auth.chain=[{type='jwt', secret='hunter2'}]", "unknown key 'auth.chain.secret'"),
            ("auth.chain=[{url='redis://:hunter2@h'}]", "missing key 'type'"),
            ("authz.sources=[{type='http'}]", "needs the key 'url'"),
            ("authz.sources=[{type='redis', query='x', url='redis://:hunter2@h'}]", "a password"),
            ("listeners=[{url='tcp://h:1', auth=['jwt']}]", "no link named \"jwt\""),
            ("listeners=[{url='tcp://h:1', mountpoint='${username}'}]", "must end with /"),
            ("listeners=[{url='tcp://h:0', acl_file='a'}]", "acl_file: needs a fixed port"),
            ("listeners=[{url='tcp://h:1', client_certificate='none'}]", "needs a tls://"),
            ("auth.chain=[{type='builtin', realm='a/b'}]", ".realm: expected a name"),
            ("realms=[{name='*a'}]", "realms[0].name: expected"),
            ("authz.check_retain_source=true", "needs authz.acl_file"),
            ("admin.api_keys=[{name='a', role='viewer'}]", "set secret_file or secret_env"),
        ] {
            let mut loader = Loader::new();
            loader.set(setting).unwrap();
            let checked = loader.resolve(Role::Rsu).and_then(crate::Config::checked).map(drop);
            let said = checked.unwrap_err().to_string();
            assert!(said.contains(wanted) && !said.contains("hunter2"), "{setting}: {said}");
        }
    }
}
