//! The authorisation sources of a configuration, and the answers of those that are servers.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use serde_json::Value;
use verge_access::policy::{self, Answer, Question, Remote};
use verge_access::{Action, Client, Permission, RuleSet, data};
use verge_config::security::{AuthzSection, BackendKind, BackendSection, OnFailure};
use verge_runtime::files::{FileWatch, Secret, read_acl};

use super::backend::{Backend, Fields, Purpose, Reply};

/// How long a connection keeps a failure before it asks again.
const FAILURE_TTL: Duration = Duration::from_secs(1);

/// The columns of a row that make a rule. A query may select others.
const RULE_COLUMNS: [&str; 5] = ["permission", "action", "topic", "qos", "retain"];

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

pub(super) struct Sources(Vec<Source>);

enum Source {
    File { key: String, watch: FileWatch, rules: ArcSwap<RuleSet> },
    Builtin,
    Remote { id: u64, backend: Arc<Backend<Answer>> },
}

impl Sources {
    pub(super) fn load(section: &AuthzSection, previous: Option<&Self>) -> Result<Self, String> {
        let first =
            section.acl_file.iter().map(|path| Source::file("authz.acl_file".to_owned(), path));
        let listed = section.sources.iter().enumerate().map(|(index, entry)| {
            Source::load(&format!("authz.sources[{index}]"), entry, previous)
        });
        first.chain(listed).collect::<Result<_, _>>().map(Self)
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
            let Source::File { key, watch, rules } = source else { continue };
            match watch.has_changed().then(|| read_acl(key, watch.path())) {
                None => {}
                Some(Ok(read)) => {
                    tracing::info!(key, rules = read.len(), "ACL file reloaded");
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
        if let Some(earlier) = backend.cached(&key, Duration::ZERO) {
            return (earlier, FAILURE_TTL);
        }
        let grace = section.offline_grace.0.0;
        match backend.fetch(&values).await.and_then(of_reply) {
            Ok(answer) => {
                backend.remember(key, (!grace.is_zero()).then(|| answer.clone()));
                (answer, section.cache_ttl.0.0)
            }
            Err(cause) => {
                backend.note_failure(&cause);
                let passes = section.on_failure == OnFailure::Pass;
                let failed = if passes { Answer::Pass } else { Answer::Failed };
                (backend.cached(&key, grace).unwrap_or(failed), FAILURE_TTL)
            }
        }
    }
}

impl Source {
    fn file(key: String, path: &Path) -> Result<Self, String> {
        let watch = FileWatch::new(path);
        Ok(Self::File { rules: ArcSwap::from_pointee(read_acl(&key, path)?), key, watch })
    }

    fn load(
        key: &str,
        section: &BackendSection,
        previous: Option<&Sources>,
    ) -> Result<Self, String> {
        if let Some(path) = &section.path {
            return Self::file(format!("{key}.path"), path);
        }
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
