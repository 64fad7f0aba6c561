//! S3 and S3-compatible buckets, for tables and backups.
//!
//! Endpoint and region come from `AWS_*` environment variables. Credentials come from the first of:
//! keys in the environment, a web identity, the container's role, the machine's role. Profiles and
//! the files in `~/.aws` are not read.
//!
//! A commit to a Delta table is a `PUT` with `If-None-Match: *`, so a lake needs no lock table, but
//! it needs a store that enforces that header.

use std::sync::{Arc, Once};

use deltalake::logstore::{
    LogStore, LogStoreFactory, ObjectStoreFactory, ObjectStoreRef, StorageConfig, default_logstore,
    logstore_factories, object_store_factories,
};
use deltalake::{DeltaResult, Path};
use object_store::{Error, ObjectStore, PutMode, parse_url_opts};
use url::Url;

use crate::lake::one_line;

/// The scheme of their addresses.
pub(crate) const SCHEME: &str = "s3";

/// The object in a lake with which conditional puts are checked.
const PROBE: &str = "_verge_conditional_put";

/// Variables that select a source of credentials.
const CREDENTIALS: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

/// The store an address means, and the place in it.
pub fn open(url: &Url) -> object_store::Result<(Box<dyn ObjectStore>, Path)> {
    let settings: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| name.starts_with("AWS_"))
        .collect();
    if relies_on_profile(&settings) {
        let detail = "AWS_PROFILE is set, but profiles are not read: set AWS_ACCESS_KEY_ID and \
                      AWS_SECRET_ACCESS_KEY, or unset AWS_PROFILE to use the machine's role";
        return Err(Error::Generic { store: "S3", source: detail.into() });
    }
    // An endpoint that is given as http:// is meant so: AWS's tools do not ask twice either.
    let plain = [("aws_allow_http".to_owned(), "true".to_owned())];
    parse_url_opts(url, plain.into_iter().chain(settings))
}

/// Checks that the store refuses to create an object twice. In a store that does not, a second
/// writer or a retried request would overwrite a commit.
pub(crate) async fn check_conditional_put(url: &Url) -> Result<(), String> {
    let (store, root) = open(url).map_err(|error| one_line(&error.to_string()))?;
    let probe = root.join(PROBE);
    // The object stays, so the first put succeeds only at a lake's first start.
    for _ in 0..2 {
        match store.put_opts(&probe, "verge-cloud\n".into(), PutMode::Create.into()).await {
            Ok(_) => {}
            Err(Error::AlreadyExists { .. }) => return Ok(()),
            Err(error) => return Err(one_line(&format!("a conditional put failed: {error}"))),
        }
    }
    Err("the store ignores conditional puts (If-None-Match: *), so commits could overwrite each \
         other: use a store that enforces them"
        .to_owned())
}

/// Whether the user means a profile's credentials, in place of which the machine's would be used.
fn relies_on_profile(settings: &[(String, String)]) -> bool {
    let is_set = |key: &str| settings.iter().any(|(name, value)| name == key && !value.is_empty());
    is_set("AWS_PROFILE") && !CREDENTIALS.into_iter().any(is_set)
}

/// Tables may be in buckets from now on.
pub(crate) fn register() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let scheme = Url::parse("s3://").expect("a constant");
        object_store_factories().insert(scheme.clone(), Arc::new(Buckets));
        logstore_factories().insert(scheme, Arc::new(Buckets));
    });
}

/// What `deltalake` asks for the stores of tables.
struct Buckets;

impl ObjectStoreFactory for Buckets {
    fn parse_url_opts(&self, url: &Url, _: &StorageConfig) -> DeltaResult<(ObjectStoreRef, Path)> {
        let (store, path) = open(url)?;
        Ok((Arc::new(store), path))
    }
}

impl LogStoreFactory for Buckets {
    fn with_options(
        &self,
        prefixed_store: ObjectStoreRef,
        root_store: ObjectStoreRef,
        location: &Url,
        options: &StorageConfig,
    ) -> DeltaResult<Arc<dyn LogStore>> {
        Ok(default_logstore(prefixed_store, root_store, location, options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_refused_unless_credentials_are_given() {
        let refused = |names: &[&str]| {
            let settings: Vec<(String, String)> =
                names.iter().map(|name| ((*name).to_owned(), "x".to_owned())).collect();
            relies_on_profile(&settings)
        };
        assert!(refused(&["AWS_PROFILE", "AWS_REGION"]));
        assert!(!refused(&["AWS_PROFILE", "AWS_ACCESS_KEY_ID"]));
        assert!(!refused(&["AWS_REGION"]));
    }
}
