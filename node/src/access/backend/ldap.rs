//! LDAP: finds the user's entry, then binds as that entry with the client's password.

use std::sync::Arc;

use ldap3::{LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, SearchOptions};
use serde_json::Value;
use verge_access::Template;
use verge_config::security::BackendSection;
use verge_connect::web::client_config;

use super::{Driver, Fields, Purpose, Reply, Values};

/// Result codes (RFC 4511, appendix A).
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;

/// The attributes that are read, and the field of the decision that each becomes. The directory
/// compares names without case, so the entry's own spelling names the client.
const ATTRIBUTES: [(&str, &str); 2] = [("uid", "username"), ("isSuperuser", "is_superuser")];

pub(super) struct Ldap {
    url: String,
    settings: LdapConnSettings,
    bind_dn: String,
    password: String,
    base_dn: Template,
    filter: Template,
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
        })
    }

    async fn decide(&self, ldap: &mut ldap3::Ldap, values: &Values) -> Result<Fields, LdapError> {
        let result = |word: &str| Fields::from_iter([("result".to_owned(), Value::from(word))]);
        ldap.simple_bind(&self.bind_dn, &self.password).await?.success()?;
        let base = values.render(&self.base_dn, ldap3::dn_escape);
        let filter = values.render(&self.filter, ldap3::ldap_escape);
        let attributes = ATTRIBUTES.map(|(name, _)| name).to_vec();
        let search = ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let found = search.search(&base, Scope::Subtree, &filter, attributes).await?;
        if found.1.rc == NO_SUCH_OBJECT {
            return Ok(result("ignore"));
        }
        let (mut entries, _) = found.success()?;
        let Some(entry) = entries.pop().map(SearchEntry::construct) else {
            return Ok(result("ignore"));
        };
        // A bind without a password is anonymous, and succeeds (RFC 4513, section 5.1.2).
        if !entries.is_empty() || values.get("password").is_empty() {
            return Ok(result("deny"));
        }
        let bound = ldap.simple_bind(&entry.dn, values.get("password")).await?;
        if bound.rc == INVALID_CREDENTIALS {
            return Ok(result("deny"));
        }
        bound.success()?;
        let mut fields = result("allow");
        for (attribute, field) in ATTRIBUTES {
            if let Some(value) = entry.attrs.get(attribute).and_then(|values| values.first()) {
                fields.insert(field.to_owned(), value.as_str().into());
            }
        }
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

    async fn connect(&self) -> Result<Self::Connection, String> {
        let connecting = LdapConnAsync::with_settings(self.settings.clone(), &self.url);
        let (driving, ldap) = connecting.await.map_err(|error| error.to_string())?;
        let mut task = tokio::task::JoinSet::new();
        // Its error reaches the next request.
        task.spawn(async { drop(driving.drive().await) });
        Ok((ldap, task))
    }

    async fn fetch(
        &self,
        (ldap, _): &mut Self::Connection,
        values: &Values,
    ) -> Result<Reply, String> {
        self.decide(ldap, values).await.map(Reply::Decision).map_err(|error| error.to_string())
    }
}
