//! When this node's alarms began and ended: `GET /api/v1/alarm-history`, and the source of their events.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use axum::extract::{Query, State};
use axum::http::Uri;
use axum::{Extension, Json};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_model::UnixMillis;
use verge_runtime::clock::rfc3339;
use verge_service::admin::guard::Caller;
use verge_service::admin::page::{ApiError, Page, PageQuery};
use verge_service::fleet::units::UnitState;

use super::mesh_wide::{MeshPage, NodeQuery, ScopeQuery};
use super::{Admin, Shared};
use crate::admin::views::time_of;

const FILE: &str = "alarms.json";

/// Ended alarms that a node remembers.
const ENDED_ALARMS_MAX: usize = 500;

/// Longest message that is remembered.
const ALARM_CHARS_MAX: usize = 400;

/// For so long, it is no news that a node has not found its region or caught up.
const STARTING_SECS: u64 = 30;

/// Something that is wrong now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Raised {
    /// The node that it is about.
    pub(crate) node: String,
    pub(crate) kind: String,
    pub(crate) message: String,
}

/// An alarm from its beginning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Episode {
    #[serde(flatten)]
    pub(crate) alarm: Raised,
    pub(crate) began: UnixMillis,
    pub(crate) ended: Option<UnixMillis>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Episodes {
    /// By [`Raised::identity`].
    active: BTreeMap<String, Episode>,
    ended: VecDeque<Episode>,
}

/// The episodes, which outlast a restart.
#[derive(Debug, Default)]
pub(crate) struct AlarmLog {
    episodes: Mutex<Episodes>,
    file: Mutex<Option<PathBuf>>,
    /// While this node is starting, the units that were not down. The others may only not have linked yet.
    seen_up: Mutex<BTreeSet<String>>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct PastAlarm {
    /// The node that it is about.
    node_id: String,
    /// The node that has raised it.
    seen_by: String,
    alarm: String,
    /// As it was at the beginning.
    message: String,
    began_at: String,
    /// `null` while it lasts.
    ended_at: Option<String>,
}

impl Raised {
    /// The numbers in a message change while its alarm lasts, unlike the digits in a name.
    fn identity(&self) -> String {
        let is_number = |word: &&str| {
            word.trim_start_matches(['+', '-', '(']).starts_with(|c: char| c.is_ascii_digit())
        };
        let words = self.message.split(' ').filter(|it| !is_number(it));
        Vec::from_iter([&*self.node, &self.kind].into_iter().chain(words)).join(" ")
    }
}

impl Episodes {
    /// Returns those that have begun or ended.
    fn follow(&mut self, raised: Vec<Raised>, now: UnixMillis) -> Vec<Episode> {
        let shortened = |it: Raised| Raised {
            message: it.message.chars().take(ALARM_CHARS_MAX).collect(),
            ..it
        };
        let present =
            BTreeMap::from_iter(raised.into_iter().map(shortened).map(|it| (it.identity(), it)));
        let over = self.active.extract_if(.., |identity, _| !present.contains_key(identity));
        let mut changes = Vec::from_iter(over.map(|(_, it)| Episode { ended: Some(now), ..it }));
        self.ended.extend(changes.iter().cloned());
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_ALARMS_MAX));
        for (identity, alarm) in present {
            self.active.entry(identity).or_insert_with(|| {
                changes.push(Episode { alarm: alarm.clone(), began: now, ended: None });
                Episode { alarm, began: now, ended: None }
            });
        }
        changes
    }
}

impl AlarmLog {
    /// Reads the earlier episodes. A file that is damaged only shortens the history.
    pub(crate) fn open(&self, data_dir: &Path) {
        let path = data_dir.join(FILE);
        let stored = std::fs::read(&path).ok().and_then(|it| serde_json::from_slice(&it).ok());
        (*self.episodes.lock(), *self.file.lock()) = (stored.unwrap_or_default(), Some(path));
    }

    /// Records the present alarms, and returns those that have begun or ended. It blocks.
    pub(crate) fn follow(&self, raised: Vec<Raised>, now: UnixMillis) -> Vec<Episode> {
        let changes = self.episodes.lock().follow(raised, now);
        if let Some(path) = self.file.lock().as_ref().filter(|_| !changes.is_empty()) {
            let bytes = serde_json::to_vec(&*self.episodes.lock()).unwrap_or_default();
            // A full disk is an alarm too.
            let _ = verge_service::access::copy::keep(path, &bytes);
        }
        changes
    }
}

impl Admin {
    pub(crate) fn alarm_log(&self) -> &AlarmLog {
        &self.dashboard.alarms
    }

    /// This node's alarms, and at an issuer the units that are down.
    pub(crate) fn raised_alarms(&self) -> Vec<Raised> {
        let Ok(fleet) = self.fleet() else { return Vec::new() };
        let status = self.resources(fleet);
        let is_starting = status.uptime_secs < STARTING_SECS;
        let own = status.alarms.into_iter();
        let own = own.filter(|it| !is_starting || !["warning", "region"].contains(&&*it.alarm));
        let own = own.map(|it| Raised {
            node: self.node.node_id.clone(),
            kind: it.alarm,
            message: it.message,
        });
        let is_issuer = fleet.issuers().iter().any(|it| it.as_str() == self.node.node_id);
        let units = if is_issuer { self.owned_units() } else { Vec::new() };
        let (down, others): (Vec<_>, _) =
            units.into_iter().partition(|it| it.state == UnitState::Down);
        let (log, mut seen_up) = (self.alarm_log(), self.alarm_log().seen_up.lock());
        match is_starting {
            true => seen_up.extend(others.into_iter().map(|it| it.node_id.to_string())),
            false => seen_up.clear(),
        }
        let down = down.into_iter().map(|it| Raised {
            node: it.node_id.to_string(),
            kind: "unreachable".to_owned(),
            message: "it is down".to_owned(),
        });
        let is_news = |it: &Raised| {
            !is_starting
                || seen_up.contains(&it.node)
                || log.episodes.lock().active.contains_key(&it.identity())
        };
        own.chain(down.filter(is_news)).collect()
    }
}

fn latest_first(one: &PastAlarm, other: &PastAlarm) -> Ordering {
    time_of(&other.began_at).cmp(&time_of(&one.began_at))
}

/// The present alarms and the last 500 that have ended, the latest first
#[utoipa::path(get, path = "/api/v1/alarm-history", tag = "fleet", params(PageQuery, ScopeQuery, NodeQuery),
    responses((status = OK, body = MeshPage<PastAlarm>)))]
pub(super) async fn alarm_history(
    State(admin): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    Query(page): Query<PageQuery>,
    Query(scope): Query<ScopeQuery>,
) -> Result<Json<MeshPage<PastAlarm>>, ApiError> {
    let own = async |page| {
        let episodes = admin.alarm_log().episodes.lock();
        let mut all =
            Vec::from_iter(episodes.active.values().chain(&episodes.ended).map(|it| PastAlarm {
                node_id: it.alarm.node.clone(),
                seen_by: admin.node.node_id.clone(),
                alarm: it.alarm.kind.clone(),
                message: it.alarm.message.clone(),
                began_at: rfc3339(it.began),
                ended_at: it.ended.map(rfc3339),
            }));
        all.sort_by(latest_first);
        Ok(Page::of(all, page))
    };
    Ok(Json(match scope.is_mesh() {
        true => admin.merged((&caller, &uri, page), own, latest_first).await?,
        false => own(page).await?.into(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_about_two_units_are_two() {
        let about =
            |it| Raised { node: "a".into(), kind: "grant".into(), message: format!("by rsu-{it}") };
        assert_eq!(AlarmLog::default().follow(vec![about(1), about(2)], UnixMillis(1)).len(), 2);
    }

    #[test]
    fn an_alarm_is_one_episode_while_its_numbers_change_and_across_a_restart() {
        let disk = |free| {
            vec![Raised { node: "a".into(), kind: "disk".into(), message: format!("{free} MiB") }]
        };
        let (dir, log) = (tempfile::tempdir().unwrap(), AlarmLog::default());
        log.open(dir.path());
        assert_eq!(
            [(10, 1), (9, 2)].map(|(free, at)| log.follow(disk(free), UnixMillis(at)).len()),
            [1, 0]
        );
        let log = AlarmLog::default();
        log.open(dir.path());
        let ended =
            Episode { alarm: disk(10).remove(0), began: UnixMillis(1), ended: Some(UnixMillis(3)) };
        assert_eq!(log.follow(Vec::new(), UnixMillis(3)), [ended]);
    }
}
