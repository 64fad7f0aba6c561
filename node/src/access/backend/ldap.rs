//! LDAP: finds the user's entry, then binds as that entry with the client's password.

use std::sync::Arc;

use ldap3::{LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, SearchOptions};
use serde_json::Value;
use verge_access::Template;
use verge_config::security::BackendSection;
use verge_connect::web::client_config;

use super::{Driver, Failure, Fields, Purpose, Reply, Values, is_tls_fault};

/// Result codes (RFC 4511, appendix A).
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const NO_SUCH_OBJECT: u32 = 32;
const BUSY: u32 = 51;
const UNAVAILABLE: u32 = 52;

/// Results of a bind that are about the account: constraint violation, inappropriate authentication,
/// invalid credentials, insufficient access and unwilling to perform.
const REFUSALS: [u32; 5] = [19, 48, 49, 50, 53];

const SUPERUSER: &str = "isSuperuser";

pub(super) struct Ldap {
    url: String,
    settings: LdapConnSettings,
    bind_dn: String,
    password: String,
    base_dn: Template,
    filter: Template,
    /// The directory compares names loosely, so the first of these that an entry has names the client.
    name_attributes: Vec<String>,
}

impl Ldap {
    pub(super) fn new(section: &BackendSection, password: Option<&str>) -> Result<Self, String> {
        let url = section.url.clone().unwrap_or_default();
        let settings = LdapConnSettings::new()
            .set_config(Arc::new(client_config(section.ca_file.as_deref())?))
            .set_starttls(section.ca_file.is_some() && !url.starts_with("ldaps:"));
        let template = |key, text| Purpose::Authentication.template(key, text);
        let filter = template("filter", &section.filter)?;
        let sample = filter.render(|_| Some("x".into())).unwrap_or_default();
        ldap3::parse_filter(sample).map_err(|_| "filter: not an LDAP search filter")?;
        Ok(Self {
            url,
            settings,
            bind_dn: section.bind_dn.clone().unwrap_or_default(),
            password: password.unwrap_or_default().to_owned(),
            base_dn: template("base_dn", section.base_dn.as_deref().unwrap_or_default())?,
            filter,
            name_attributes: name_attributes(section),
        })
    }

    async fn decide(&self, ldap: &mut ldap3::Ldap, values: &Values) -> Result<Fields, LdapError> {
        let result = |word: &str| Fields::from_iter([("result".to_owned(), Value::from(word))]);
        ldap.simple_bind(&self.bind_dn, &self.password).await?.success()?;
        let base = values.render(&self.base_dn, ldap3::dn_escape);
        let filter = values.render(&self.filter, ldap3::ldap_escape);
        let attributes: Vec<&str> =
            self.name_attributes.iter().map(String::as_str).chain([SUPERUSER]).collect();
        let search = ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let found = search.search(&base, Scope::Subtree, &filter, attributes).await?;
        if found.1.rc == NO_SUCH_OBJECT {
            return Ok(result("ignore"));
        }
        if found.1.rc == SIZE_LIMIT_EXCEEDED {
            return Ok(result("deny"));
        }
        let (mut entries, _) = found.success()?;
        let Some(entry) = entries.pop().map(SearchEntry::construct) else {
            return Ok(result("ignore"));
        };
        // A bind without a password is anonymous, and succeeds (RFC 4513, section 5.1.2).
        if !entries.is_empty() || values.get("password").is_empty() {
            return Ok(result("deny"));
        }
        let first = |wanted: &str| {
            let values = entry.attrs.iter().filter(|(name, _)| name.eq_ignore_ascii_case(wanted));
            values.filter_map(|(_, values)| values.first()).min().map(String::as_str)
        };
        let named = self.name_attributes.iter().find_map(|it| Some((it, first(it)?)));
        if let Some((attribute, name)) = named {
            // Two entries of one name would share their sessions and permissions.
            let same = format!("({attribute}={})", ldap3::ldap_escape(name));
            if !same.eq_ignore_ascii_case(&filter) {
                let search = ldap.with_search_options(SearchOptions::new().sizelimit(2));
                let found = search.search(&base, Scope::Subtree, &same, ["1.1"]).await?;
                if found.1.rc == SIZE_LIMIT_EXCEEDED || found.success()?.0.len() > 1 {
                    tracing::warn!(
                        attribute,
                        "several LDAP entries have a client's name: set name_field"
                    );
                    return Ok(result("deny"));
                }
            }
        }
        let bound = ldap.simple_bind(&entry.dn, values.get("password")).await?;
        if REFUSALS.contains(&bound.rc) {
            return Ok(result("deny"));
        }
        bound.success()?;
        let mut fields = result("allow");
        fields.extend(named.map(|(_, name)| ("username".to_owned(), name.into())));
        fields.extend(first(SUPERUSER).map(|flag| ("is_superuser".to_owned(), flag.into())));
        Ok(fields)
    }
}

impl Driver for Ldap {
    /// Dropping the set ends the connection's task.
    type Connection = (ldap3::Ldap, tokio::task::JoinSet<()>);

    fn placeholders(&self) -> Vec<String> {
        let names = self.base_dn.names().chain(self.filter.names()).chain(["password"]);
        names.map(str::to_owned).collect()
    }

    async fn connect(&self) -> Result<Self::Connection, Failure> {
        let connecting = LdapConnAsync::with_settings(self.settings.clone(), &self.url);
        let (driving, ldap) = connecting.await.map_err(failed)?;
        let mut task = tokio::task::JoinSet::new();
        // Its error reaches the next request.
        task.spawn(async { drop(driving.drive().await) });
        Ok((ldap, task))
    }

    async fn fetch(
        &self,
        (ldap, _): &mut Self::Connection,
        values: &Values,
    ) -> Result<Reply, Failure> {
        self.decide(ldap, values).await.map(Reply::Decision).map_err(failed)
    }
}

/// `name_field`; or else `uid`, and the attributes that the search compares with a placeholder.
fn name_attributes(section: &BackendSection) -> Vec<String> {
    if let Some(name) = &section.name_field {
        return vec![name.clone()];
    }
    let search = format!("{},{}", section.filter, section.base_dn.as_deref().unwrap_or_default());
    let compared = search.split(['(', ')', ',']).filter_map(|part| part.split_once('='));
    let compared = compared
        .filter(|(_, value)| ["${username}", "${clientid}", "${cert_common_name}"].contains(value));
    ["uid"].into_iter().chain(compared.map(|(name, _)| name.trim())).map(str::to_owned).collect()
}

fn failed(error: LdapError) -> Failure {
    let is_outage = if let LdapError::LdapResult { result } = &error {
        [BUSY, UNAVAILABLE].contains(&result.rc)
    } else {
        !matches!(error, LdapError::FilterParsing | LdapError::DecodingUTF8)
            && !is_tls_fault(&error)
    };
    Failure::of(is_outage, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_without_uid_is_named_by_the_attribute_that_found_it() {
        let filter =
            "(&(objectClass=user)(|(sAMAccountName=${username})(mail=${username})))".to_owned();
        let section = BackendSection { filter, ..BackendSection::default() };
        assert_eq!(name_attributes(&section), ["uid", "sAMAccountName", "mail"]);
        assert_eq!(
            name_attributes(&BackendSection { name_field: Some("cn".into()), ..section }),
            ["cn"]
        );
    }
}
