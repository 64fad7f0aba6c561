//! Brings a node to the configuration that the mesh wants: at once, or by a restart in its turn.

use std::time::Duration;

use axum::http::Method;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use utoipa::ToSchema;
use verge_config::Config;
use verge_config::fleet::GrantMode;
use verge_config::load::MESH;
use verge_mesh_proto::grants::Excess;
use verge_model::{NodeId, Role};
use verge_runtime::clock::wall;
use verge_runtime::idle::Pace;

use super::layer::{Layer, Wanted};
use super::program::{OFFER_PREFIX, update};
use super::revisions::{History, Revision, is_live};
use super::rollout::{ASK_PERIOD, Rank, Report, RolloutView, Verdict};
use super::routes::ROLLOUT_PATH;
use super::state::{Failure, Trial};
use super::status::ConfigState;
use super::{Cause, Fleet, FleetError, Host, way_to};
use crate::admin::credentials::lost_administrators;
use crate::admin::remote::Call;
use crate::telemetry::LOG_VARIABLE;

/// How soon a configuration that could not be applied is tried again, and a stopped rollout asked.
pub(super) const RETRY: Duration = Duration::from_secs(30);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Stands for a new program among the keys of a [`Preview`].
pub const PROGRAM: &str = "the program";

/// What a revision would do at one node.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Preview {
    /// Keys that change without a restart.
    pub reloads: Vec<String>,
    /// Keys that need one.
    pub restarts: Vec<String>,
    /// Keys that have no effect, because the node's environment, command line or `fleet.accept_config` overrides them.
    pub overridden: Vec<String>,
    /// Why the node cannot use it.
    pub error: Option<String>,
    /// Why it cannot use an earlier change, for which this one will wait. Revocation lists do not wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<String>,
    /// The administrators of its API whose credentials would stop working.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks_out: Vec<String>,
}

/// The way from the active layer to the wanted one.
struct Plan {
    wanted: Wanted,
    before: Config,
    after: Config,
    reloads: Vec<String>,
    restarts: Vec<String>,
}

pub(super) async fn run(fleet: &Fleet, host: &dyn Host) {
    if !fleet.managed.accepts {
        return fleet.set_state(ConfigState::Local, None);
    }
    end_trial(fleet, host).await;
    update::end_trial(fleet, host).await;
    let (mut applied, mut looks, mut progress) = (None, Pace::new(ASK_PERIOD), <_>::default());
    while !fleet.managed.is_restarting() {
        // An earlier revision may name the issuer whose later ones are refused.
        let is_behind = fleet.authority.refusal().is_some();
        let history = if is_behind { fleet.history().until_gap() } else { fleet.history() };
        let pause = match applied.take().map_or_else(|| fleet.apply_live(host, &history), Ok) {
            Ok(Some(layer)) => {
                applied = Some(Some(layer.clone()));
                restart_in_turn((fleet, host), layer, history.epoch(), is_behind).await
            }
            Ok(None) => Duration::MAX,
            Err(error) => {
                fleet.set_state(ConfigState::Failed, Some(error.to_string()));
                RETRY
            }
        };
        let pause = if report_failure(fleet, host).await { pause } else { ASK_PERIOD };
        // A new program may be the cure for a configuration that has failed.
        let pause = match fleet.config_state() {
            ConfigState::Applied | ConfigState::Failed if !fleet.managed.is_restarting() => {
                pause.min(update::step(fleet, host, &history, &mut progress).await)
            }
            ConfigState::Applied
            | ConfigState::Failed
            | ConfigState::Waiting
            | ConfigState::Restarting
            | ConfigState::Local => pause,
        };
        let has_no_revision = pause == Duration::MAX && history.head().is_none();
        tokio::select! {
            revised = timeout(pause, fleet.revised.notified()) => {
                applied = applied.filter(|_| revised.is_err());
            }
            () = looks.tick(), if has_no_revision => {}
        }
    }
}

/// Keeps the configuration on trial once the issuer has heard from the node, or goes back.
async fn end_trial(fleet: &Fleet, host: &dyn Host) {
    let (managed, trial) = (&fleet.managed, fleet.managed.state.lock().trial.clone());
    let Some(Trial { layer, issuer, peers, .. }) = trial else { return };
    fleet.set_state(ConfigState::Restarting, None);
    let good = managed.state.lock().good.clone();
    let limit = managed.load_with(&good).unwrap_or_else(|_| host.config()).fleet.rejoin_timeout.0;
    let rejoining = rejoin((fleet, host), issuer.as_ref(), peers, Report::Rejoined);
    let kept = timeout(limit.0, rejoining).await.map(|()| {
        managed.update(|state| (state.good, state.trial, state.failure) = (layer, None, None))
    });
    match kept {
        Ok(Ok(())) => tracing::info!("rejoined with the new configuration"),
        Ok(Err(error)) => managed.go_back(error.to_string()),
        Err(_) => managed.go_back(format!("it did not rejoin within {limit}")),
    }
}

/// Ends when the issuer has heard the report. `peers` were linked before the restart.
pub(super) async fn rejoin(
    (fleet, host): (&Fleet, &dyn Host),
    issuer: Option<&NodeId>,
    peers: usize,
    report: Report,
) {
    loop {
        sleep(ASK_PERIOD).await;
        // No issuer waits for a new node, and any link brings it later revisions.
        if issuer.is_none() && !host.linked().is_empty() {
            return;
        }
        // No other node confirms that the issuer has rejoined, so it counts its own links.
        let is_cut_off =
            issuer == Some(fleet.node()) && 2 * host.linked().len() <= peers && peers > 0;
        if !is_cut_off && tell((fleet, host), issuer, report.clone()).await.is_some() {
            return;
        }
    }
}

/// A node's rank, and the time within which it is back from a restart, whatever comes of that.
pub(super) fn turn_of(config: &Config) -> (Rank, Duration) {
    let rank = if config.node.role == Role::Rsu { Rank::Unit } else { Rank::Server };
    (
        rank,
        config
            .shutdown
            .deadline
            .0
            .0
            .saturating_add(config.fleet.rejoin_timeout.0.0)
            .saturating_mul(2),
    )
}

/// Asks for a turn, and takes it. Returns when to ask again.
async fn restart_in_turn(
    (fleet, host): (&Fleet, &dyn Host),
    layer: Layer,
    epoch: u64,
    is_behind: bool,
) -> Duration {
    let failure = fleet.managed.state.lock().failure.clone();
    if let Some(failure) = failure.filter(|it| it.epoch == epoch) {
        fleet.set_state(ConfigState::Failed, Some(format!("went back: {}", failure.cause)));
        return Duration::MAX;
    }
    fleet.set_state(ConfigState::Waiting, None);
    if host.is_drained() || !report_failure(fleet, host).await {
        return ASK_PERIOD;
    }
    let (rank, within) = turn_of(&host.config());
    match tell(
        (fleet, host),
        None,
        Report::Waiting { epoch: (!is_behind).then_some(epoch), rank, within },
    )
    .await
    {
        Some((issuer, Verdict::Go)) => {
            tracing::info!(revision = layer.revision, "restarting for a new configuration");
            let trial = Trial {
                layer,
                epoch,
                issuer: Some(issuer),
                peers: host.linked().len(),
                has_begun: false,
            };
            match fleet.managed.update(|state| state.trial = Some(trial)) {
                Ok(()) => {
                    fleet.set_state(ConfigState::Restarting, None);
                    fleet.managed.restart();
                }
                Err(error) => {
                    _ = tell((fleet, host), None, Report::Failed(error.to_string())).await
                }
            }
            ASK_PERIOD
        }
        Some((_, Verdict::Stopped)) => RETRY,
        Some((_, Verdict::Wait)) | None => ASK_PERIOD,
    }
}

/// Tells the issuer of a trial that has failed. False if that is still to be done.
async fn report_failure(fleet: &Fleet, host: &dyn Host) -> bool {
    let failure = fleet.managed.state.lock().failure.clone();
    let Some(failure) = failure.filter(|it| it.issuer.is_some()) else { return true };
    is_reported(fleet, host, &failure).await
        && fleet.managed.update(|it| it.failure.iter_mut().for_each(|it| it.issuer = None)).is_ok()
}

/// Tells its issuer of a failure. False if that is to be tried again.
pub(super) async fn is_reported(fleet: &Fleet, host: &dyn Host, failure: &Failure) -> bool {
    let heard =
        tell((fleet, host), failure.issuer.as_ref(), Report::Failed(failure.cause.clone())).await;
    // That issuer may be gone for good.
    heard.is_some()
        || failure.epoch != fleet.history.lock().epoch() && fleet.started_at.elapsed() > RETRY
}

/// Reports to `issuer`, or else to the first in reach that orders restarts.
pub(super) async fn tell(
    (fleet, host): (&Fleet, &dyn Host),
    issuer: Option<&NodeId>,
    report: Report,
) -> Option<(NodeId, Verdict)> {
    let issuer = issuer.or((!fleet.started_with.mesh.is_on()).then_some(fleet.node()));
    let mut call = Call::new(&Method::POST, ROLLOUT_PATH);
    call.body = serde_json::to_vec(&report).ok()?.into();
    for issuer in issuer.map_or(fleet.issuers(), std::slice::from_ref) {
        if issuer == fleet.node() {
            return Some((issuer.clone(), fleet.order(issuer, report).ok()?));
        } else if let Some(way) = way_to(host, issuer) {
            let reply =
                host.remote().ask_by(way, issuer.key(), call.clone(), ANSWER_TIMEOUT).await?;
            if reply.status != 403 {
                return Some((issuer.clone(), serde_json::from_slice(&reply.body).ok()?));
            }
        }
    }
    None
}

impl Fleet {
    /// What a revision would do here. It blocks.
    pub fn preview(&self, host: &dyn Host, revision: &Revision) -> Preview {
        let edits = revision.edits.iter().filter(|it| self.is_in(&it.target) && it.value.is_some());
        let mut overridden: Vec<String> = edits.map(|it| it.key.clone()).collect();
        if !self.managed.accepts {
            return Preview { overridden, ..Preview::default() };
        }
        let (active, history) = (self.managed.active.lock(), self.history());
        let changed = history.clone().with(revision.clone());
        let offer = format!("{OFFER_PREFIX}{}", std::env::consts::ARCH);
        let program = match overridden.contains(&offer) {
            true => update::wanted(self, &changed),
            false => Ok(None),
        };
        let in_force = changed.value(&offer, |it| self.is_in(it));
        let takes_offer = !self.managed.release_keys.is_empty()
            && revision.edits.iter().any(|it| it.value.as_deref() == in_force);
        let usable = |history: &History| {
            let plan = self.plan(history, &active)?;
            plan.check(host).map(|()| plan)
        };
        let checked = usable(&changed).and_then(|plan| {
            self.check_access(&plan, &revision.issuer)?;
            Ok((plan, program?.is_some()))
        });
        match checked {
            Ok((Plan { mut reloads, mut restarts, before, after, wanted }, has_program)) => {
                let meanwhile = wanted.without(&restarts, &active).values;
                restarts.extend(
                    reloads
                        .extract_if(.., |key| meanwhile.get(key) != wanted.layer.values.get(key)),
                );
                let has_variable = std::env::var(LOG_VARIABLE).is_ok_and(|it| !it.is_empty());
                overridden.retain(|key| {
                    after.origins.get(key).is_some_and(|it| *it != MESH)
                        || key == "log.level" && has_variable
                        || *key == offer && !takes_offer
                });
                restarts.extend(has_program.then(|| PROGRAM.to_owned()));
                let locks_out = lost_administrators(&before.admin, &after.admin);
                Preview { reloads, restarts, overridden, locks_out, ..Preview::default() }
            }
            Err(error) => {
                let error = error.to_string();
                // A change that sets the same value again is refused again.
                let is_earlier = usable(&history).is_err_and(|it| it.to_string() == error)
                    && !overridden.iter().any(|key| error.contains(key));
                match is_earlier {
                    true => {
                        let lost = |Plan { before, after, .. }| {
                            lost_administrators(&before.admin, &after.admin)
                        };
                        let locks_out = self.plan(&changed, &active).map(lost).unwrap_or_default();
                        Preview { blocked_by: Some(error), locks_out, ..Preview::default() }
                    }
                    false => Preview { error: Some(error), ..Preview::default() },
                }
            }
        }
    }

    /// The restarts that this issuer orders.
    pub fn rollout(&self) -> RolloutView {
        let mut rollout = self.managed.state.lock().rollout.clone();
        rollout.advance(self.history.lock().epoch(), wall());
        rollout.view()
    }

    /// Answers a node's report, as its issuer.
    pub(super) fn order(&self, node: &NodeId, mut report: Report) -> Result<Verdict, FleetError> {
        if let Report::Waiting { rank, .. } | Report::Program { rank, .. } = &mut report
            && node == self.node()
        {
            *rank = Rank::Issuer;
        }
        let (epoch, now) = (self.history.lock().epoch(), wall());
        let health = &mut *self.health.lock();
        self.managed.update(|state| {
            state.rollout.advance(epoch, now);
            state.rollout.handle((node, report), &mut health.askers, health.restarts_max, now)
        })
    }

    /// Applies what needs no restart. Returns the wanted layer if the rest does.
    fn apply_live(&self, host: &dyn Host, history: &History) -> Result<Option<Layer>, FleetError> {
        let (managed, active) = (&self.managed, &mut *self.managed.active.lock());
        // Revisions arrive in any order, and a restored store may lack some.
        if history.head().is_none_or(|head| head < active.revision) {
            self.set_state(ConfigState::Waiting, None);
            return Ok(None);
        }
        let mut layer = Wanted::of(history, |it| self.is_in(it))?.layer;
        let mut rest = None;
        if layer.values != active.values {
            let plan = self.plan(history, active)?;
            layer = plan.wanted.without(&plan.restarts, active);
            if plan.restarts.is_empty() {
                plan.check(host)?;
                host.reconfigure(plan.after)?;
            } else {
                // It may depend on what waits, and then waits too.
                let reload = |wanted| host.reconfigure(wanted).is_ok();
                if layer != *active && !managed.load_with(&layer).is_ok_and(reload) {
                    layer = active.clone();
                }
                rest = Some(plan);
            }
        }
        *active = layer.clone();
        managed.update(|state| state.good = layer)?;
        if let Some(plan) = rest {
            return plan.check(host).map(|()| Some(plan.wanted.layer));
        }
        active.remove_other_files(&managed.dir);
        self.set_state(ConfigState::Applied, None);
        Ok(None)
    }

    fn plan(&self, history: &History, active: &Layer) -> Result<Plan, FleetError> {
        let wanted = Wanted::of(history, |it| self.is_in(it))?;
        wanted.write_files(&self.managed.dir)?;
        let after = self.managed.load_with(&wanted.layer)?;
        // The change may be the cure for a file that has gone.
        let before = self.managed.load_with(active).unwrap_or_else(|_| self.started_with.clone());
        // Peers learn a node's listeners at its start.
        let urls = |config: &Config| {
            config.listeners.iter().map(|it| it.url.0.to_string()).collect::<Vec<_>>()
        };
        let has_moved = urls(&before) != urls(&after) && before.node.role != Role::Cloud;
        let changed = before.differences(&after).into_iter();
        let (reloads, restarts) =
            changed.partition(|key| is_live(key) && !(key == "listeners" && has_moved));
        Ok(Plan { wanted, before, after, reloads, restarts })
    }

    /// Refuses a change after which the mesh would refuse this node, or this node its issuer.
    fn check_access(&self, plan: &Plan, issuer: &NodeId) -> Result<(), FleetError> {
        let Config { settings, admin, fleet, node, .. } = &plan.after;
        let changes = |key: &str| plan.restarts.iter().chain(&plan.reloads).any(|it| it == key);
        if changes("settings.issuers") && !settings.issuers.contains(issuer) {
            return Err(FleetError::LocksOut("settings.issuers", issuer.clone()));
        }
        let peers = &admin.peers;
        if changes("admin.peers")
            && node.id != *issuer
            && !peers.is_empty()
            && !peers.contains(issuer)
        {
            return Err(FleetError::LocksOut("admin.peers", issuer.clone()));
        }
        if (changes("fleet.grants") || changes("node.position"))
            && fleet.grants == GrantMode::Enforce
            && !settings.issuers.contains(&node.id)
        {
            let grant = self.grants.get(node.id.key()).ok_or(Excess::Missing)?;
            grant.check(node.role, &node.region, node.position.map(|it| it.0))?;
        }
        Ok(())
    }

    pub(super) fn is_in(&self, target: &super::revisions::Target) -> bool {
        let node = &self.started_with.node;
        target.includes(node.id.as_str(), node.role.as_str(), &node.region)
    }
}

impl Plan {
    /// Fails with the first problem that the change would add.
    fn check(&self, host: &dyn Host) -> Result<(), FleetError> {
        let mut problems = host.problems(&self.after);
        if !problems.is_empty() {
            let known = host.problems(&self.before);
            problems.retain(|it| !known.contains(it));
        }
        problems.into_iter().next().map_or(Ok(()), |it| Err(Cause::from(it).into()))
    }
}
