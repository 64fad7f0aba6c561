//! The authorisation sources of a configuration, and the answers of those that are servers.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use serde_json::Value;
use verge_access::policy::{self, Answer, Question, Remote};
use verge_access::{Action, Client, Permission, RuleSet, Template, data};
use verge_config::Config;
use verge_config::security::{BackendKind, BackendSection, OnFailure};
use verge_runtime::files::{FileWatch, Secret, read_acl};

use super::backend::{Backend, Failure, Fields, Purpose, Reply};

/// How long a connection keeps a failure before it asks again.
const FAILURE_TTL: Duration = Duration::from_secs(1);

/// The columns of a row that make a rule. A query may select others.
const RULE_COLUMNS: [&str; 5] = ["permission", "action", "topic", "qos", "retain"];

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

pub(super) struct Sources(Vec<Source>);

enum Source {
    File { reader: FileReader, watch: FileWatch, rules: ArcSwap<RuleSet> },
    Builtin,
    Remote { id: u64, backend: Arc<Backend<Answer>> },
}

/// How an ACL file is read.
#[derive(Clone)]
struct FileReader {
    key: String,
    /// The URL and the mountpoint of the listener whose file it is.
    listener: Option<(String, Option<Template>)>,
    /// With `authz.check_retain_source`: whether unverified names count anywhere.
    retain_source: Option<bool>,
}

impl Sources {
    /// `claims_names` says that rules see unverified names on some listener.
    pub(super) fn load(
        config: &Config,
        claims_names: bool,
        previous: Option<&Self>,
    ) -> Result<Self, String> {
        let section = &config.authz;
        let retain_source = section.check_retain_source.then_some(claims_names);
        let reader = |key, listener| FileReader { key, listener, retain_source };
        let of_listeners = config.listeners.iter().enumerate().filter_map(|(index, it)| {
            let mountpoint =
                it.mountpoint.as_ref().and_then(|text| Template::parse(text, &[]).ok());
            let listener = Some((it.url.0.to_string(), mountpoint));
            Some(Source::file(
                reader(format!("listeners[{index}].acl_file"), listener),
                it.acl_file.as_ref()?,
            ))
        });
        let first = section
            .acl_file
            .iter()
            .map(|path| Source::file(reader("authz.acl_file".to_owned(), None), path));
        let listed = section.sources.iter().enumerate().map(|(index, entry)| {
            let key = format!("authz.sources[{index}]");
            match &entry.path {
                Some(path) => Source::file(reader(format!("{key}.path"), None), path),
                None => Source::load(&key, entry, previous),
            }
        });
        // The clients of a listener that a reload removes stay connected, and its file must stay with them.
        let is_gone = |url: &String| config.listeners.iter().all(|it| it.url.0.to_string() != *url);
        let of_removed = previous.iter().flat_map(|it| &it.0).filter_map(|source| {
            let Source::File { reader, watch, rules } = source else { return None };
            reader.listener.as_ref().filter(|(url, _)| is_gone(url))?;
            let (watch, rules) = (FileWatch::new(watch.path()), ArcSwap::new(rules.load_full()));
            Some(Ok(Source::File { reader: reader.clone(), watch, rules }))
        });
        of_listeners
            .chain(of_removed)
            .chain(first)
            .chain(listed)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(super) fn for_policy(&self) -> Vec<policy::Source> {
        let of = |source: &Source| match source {
            Source::File { watch, rules, .. } => {
                policy::Source::File(watch.path().display().to_string(), rules.load_full())
            }
            Source::Builtin => policy::Source::Builtin,
            Source::Remote { id, backend } => policy::Source::Remote(Remote {
                id: *id,
                name: backend.section.name().to_owned(),
                per_request: backend.section.kind == BackendKind::Http,
                checks_deliveries: backend.section.check_deliveries,
            }),
        };
        self.0.iter().map(of).collect()
    }

    /// A line for each file with a rule that can match no client as it was meant to.
    pub(super) fn slips(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(|source| {
            let Source::File { reader, watch, rules } = source else { return None };
            Some(format!("{} = {:?}: {}", reader.key, watch.path(), rules.load().slip()?))
        })
    }

    pub(super) fn has_files(&self) -> bool {
        self.0.iter().any(|source| matches!(source, Source::File { .. }))
    }

    /// The servers, with their ids.
    pub(super) fn backends(&self) -> impl Iterator<Item = (u64, &Arc<Backend<Answer>>)> {
        self.0.iter().filter_map(|source| match source {
            Source::Remote { id, backend } => Some((*id, backend)),
            Source::File { .. } | Source::Builtin => None,
        })
    }

    /// Reads the files that have changed. True if any of them now applies.
    pub(super) fn reload_changed(&self) -> bool {
        let mut any = false;
        for source in &self.0 {
            let Source::File { reader, watch, rules } = source else { continue };
            match watch.has_changed().then(|| reader.read(watch.path())) {
                None => {}
                Some(Ok(read)) => {
                    tracing::info!(key = reader.key, rules = read.len(), "ACL file reloaded");
                    rules.store(Arc::new(read));
                    any = true;
                }
                Some(Err(error)) => {
                    tracing::error!(%error, "ACL file not reloaded; the previous rules stay in effect");
                }
            }
        }
        any
    }

    /// Asks a server. Returns its answer, and how long the connection may keep that.
    pub(super) async fn answer(
        &self,
        question: &Question,
        client: &Client<'_>,
        mountpoint: Option<&str>,
    ) -> (Answer, Duration) {
        // A reload has replaced the source, and the shard will ask its successor.
        let Some((_, backend)) = self.backends().find(|(id, _)| *id == question.source) else {
            return (Answer::Failed, FAILURE_TTL);
        };
        let section = &backend.section;
        let value = |name: &str| match name {
            "proto_name" => Some("MQTT".into()),
            "mountpoint" => mountpoint.map(Cow::from),
            _ => request_value(question, name).or_else(|| client.value(name)),
        };
        let (values, key) = backend.request(value, &[]);
        // Connections cache answers for `cache_ttl`. This cache serves `offline_grace` only.
        let earlier = backend.within_grace(&key);
        let reply = backend.fetch(&values, earlier.is_some()).await;
        match reply.and_then(|reply| of_reply(reply).map_err(Failure::Fault)) {
            Ok(answer) => {
                backend
                    .remember(key, (!section.offline_grace.0.0.is_zero()).then(|| answer.clone()));
                (answer, section.cache_ttl.0.0)
            }
            Err(failure) => {
                backend.note_failure(&failure);
                let passes = section.on_failure == OnFailure::Pass;
                let failed = || if passes { Answer::failed_and_passed() } else { Answer::Failed };
                let earlier = earlier.filter(|_| matches!(failure, Failure::Outage(_)));
                (earlier.unwrap_or_else(failed), FAILURE_TTL)
            }
        }
    }
}

impl FileReader {
    fn read(&self, path: &Path) -> Result<RuleSet, String> {
        let mut rules = read_acl(&self.key, path)?;
        if let Some((url, mountpoint)) = self.listener.clone() {
            rules = rules.of_listener(url, mountpoint);
        }
        if let Some(claims_names) = self.retain_source {
            rules = rules.checking_retain_source(claims_names);
        }
        Ok(rules)
    }
}

impl Source {
    fn file(reader: FileReader, path: &Path) -> Result<Self, String> {
        let watch = FileWatch::new(path);
        Ok(Self::File { rules: ArcSwap::from_pointee(reader.read(path)?), reader, watch })
    }

    fn load(
        key: &str,
        section: &BackendSection,
        previous: Option<&Sources>,
    ) -> Result<Self, String> {
        if section.kind == BackendKind::Builtin {
            return Ok(Self::Builtin);
        }
        let secret =
            Secret::load(key, section.secret_file.as_deref(), section.secret_env.as_deref())?;
        let mut earlier = previous.into_iter().flat_map(Sources::backends);
        let backend = match earlier.find(|(_, it)| it.is_as(section, secret.as_ref())) {
            Some((_, kept)) => Arc::clone(kept),
            None => Backend::new(section, secret, Purpose::Authorisation)
                .map_err(|cause| format!("{key}.{cause}"))?
                .into(),
        };
        Ok(Self::Remote { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), backend })
    }
}

/// [`Sources::slips`] of a configuration; none if its sources cannot be loaded.
pub(crate) fn slips(config: &Config) -> Vec<String> {
    Sources::load(config, false, None).map(|sources| sources.slips().collect()).unwrap_or_default()
}

/// The placeholders that describe one request.
fn request_value<'a>(question: &'a Question, name: &str) -> Option<Cow<'a, str>> {
    let (action, topic, qos, retain) = question.request.as_ref()?;
    Some(match name {
        "topic" => topic.into(),
        "action" => action.as_str().into(),
        "access" => if *action == Action::Publish { "2" } else { "1" }.into(),
        "qos" => qos.to_string().into(),
        "retain" => retain.to_string().into(),
        _ => return None,
    })
}

fn of_reply(reply: Reply) -> Result<Answer, String> {
    match reply {
        Reply::Status(_) => Ok(Answer::Pass),
        Reply::Decision(fields) => match fields.get("result").and_then(Value::as_str) {
            Some("allow") => Ok(Answer::Decided(Permission::Allow)),
            Some("deny") => Ok(Answer::Decided(Permission::Deny)),
            Some("ignore") => Ok(Answer::Pass),
            Some(_) | None => Err("result is not allow, deny or ignore".to_owned()),
        },
        Reply::Rows(rows) => {
            let rule = |mut row: Fields| {
                row.retain(|column, _| RULE_COLUMNS.contains(&column.as_str()));
                Value::Object(row)
            };
            Ok(Answer::Rules(Arc::new(data::rules(&rows.into_iter().map(rule).collect())?)))
        }
    }
}
