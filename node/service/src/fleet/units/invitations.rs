//! Makes, lists and deletes join tokens.

use std::time::Duration;

use verge_mesh_proto::grants::{GRANT_PREFIX, Grant};
use verge_model::NodeId;
use verge_runtime::clock::{rfc3339, wall};

use super::UnitState;
use super::record::{Invitation, Part as _, Scope};
use crate::fleet::issuer::{TOKENS_MAX, issue};
use crate::fleet::token::{Token, TokenView};
use crate::fleet::{Fleet, FleetError, Host, KEY_PREFIX, trust};

/// What a token is for.
#[derive(Debug)]
pub struct Invite {
    /// The unit's name, or the start of those of a batch.
    pub name: NodeId,
    /// How long it can be used.
    pub ttl: Duration,
    /// The changes of the grant, as the API takes them.
    pub grant: serde_json::Value,
    /// `None` for one unit.
    pub batch: Option<Batch>,
}

/// The terms of a token for many units.
#[derive(Debug, Clone, Copy)]
pub struct Batch {
    /// How many.
    pub count: usize,
    /// Whether each waits for an operator.
    pub needs_approval: bool,
}

impl Invite {
    /// For one unit.
    #[must_use]
    pub fn new(name: NodeId, ttl: Duration, grant: serde_json::Value) -> Self {
        Self { name, ttl, grant, batch: None }
    }

    /// The same for so many.
    #[must_use]
    pub fn of_batch(self, count: usize, needs_approval: bool) -> Self {
        Self { batch: Some(Batch { count, needs_approval }), ..self }
    }

    /// The token and its record. `scope` is that of a single unit.
    pub(in crate::fleet) fn make(
        &self,
        issuer: &NodeId,
        pin: String,
        scope: Scope,
    ) -> (Token, Invitation) {
        let token = Token {
            is_batch: self.batch.is_some(),
            ..Token::new(self.name.clone(), issuer.clone(), pin.clone())
        };
        let scope = self.batch.map_or(scope, |Batch { count, needs_approval }| Scope::Batch {
            count,
            needs_approval,
        });
        let invitation = Invitation {
            hash: token.hash(),
            expires: wall() + self.ttl,
            issuer: issuer.clone(),
            pin: Some(pin),
            grant: (scope != Scope::First).then(|| self.grant.clone()),
            gives_permits: true,
            scope,
        };
        (token, invitation)
    }
}

impl Fleet {
    /// Makes a token, in place of an earlier one of that name. `grant` is what it would give now.
    ///
    /// A name that nothing runs under gets its grant at once. Any other stays as it is until the token is used.
    ///
    /// # Errors
    /// There are too many, or it cannot be stored.
    pub async fn invite(
        &self,
        host: &dyn Host,
        invite: &Invite,
        grant: &Grant,
    ) -> Result<TokenView, FleetError> {
        let (_turn, name) = (self.recording.lock().await, &invite.name);
        let earlier = self.records.lock().get(name).token;
        let is_open = |it: &Invitation| wall() < it.expires;
        if self
            .records
            .lock()
            .iter()
            .filter(|(_, it)| it.token.as_ref().is_some_and(is_open))
            .count()
            >= TOKENS_MAX
        {
            return Err(FleetError::TooManyTokens(TOKENS_MAX));
        }
        let state = self.unit(host, name).map(|it| it.state);
        let is_in_use =
            state.is_some_and(|it| it != UnitState::Invited) || self.deleted_grant(name).is_some();
        if invite.batch.is_some() && state.is_some()
            || invite.batch.is_none() && earlier.as_ref().is_some_and(Invitation::is_batch)
        {
            return Err(FleetError::UnitAndBatch(name.clone()));
        }
        let scope =
            if is_in_use { Scope::Replacement(self.generation(name)) } else { Scope::First };
        let pin = self.authority.identity().map(|it| it.pin()).unwrap_or_default();
        let (token, invitation) = invite.make(self.node(), pin, scope);
        let mut changes = vec![invitation.change(name)];
        if invitation.scope == Scope::First {
            changes.push((format!("{GRANT_PREFIX}{name}"), Some(grant.encode())));
        }
        let replaced = earlier.clone();
        let warning = match invitation.scope {
            Scope::Replacement(_) => Some(format!(
                "the name '{name}' is in use: the unit that uses this token takes its place, and the present one is refused from then on"
            )),
            Scope::First | Scope::Batch { .. } => earlier
                .filter(|it| self.token_view(name, it).state == "unused")
                .map(|_| format!("the earlier token for '{name}' can no longer be used")),
        };
        issue(host, changes).await?;
        self.withdraw(replaced.as_ref())?;
        Ok(TokenView {
            token: Some(token.to_string()),
            join: self.join_address(),
            warning,
            ..self.token_view(name, &invitation)
        })
    }

    /// Deletes a name's token, with the grant that only this has given it. False if it has none.
    ///
    /// # Errors
    /// The change cannot be stored.
    pub async fn delete_token(&self, host: &dyn Host, name: &NodeId) -> Result<bool, FleetError> {
        let _turn = self.recording.lock().await;
        let Some(token) = self.records.lock().get(name).token else { return Ok(false) };
        self.withdraw(Some(&token))?;
        let is_invited = self.unit(host, name).is_some_and(|it| it.state == UnitState::Invited);
        let grant = is_invited.then(|| (format!("{GRANT_PREFIX}{name}"), None));
        issue(host, [(Invitation::key(name), None)].into_iter().chain(grant).collect())
            .await
            .map(|()| true)
    }

    /// The tokens of all issuers, by name.
    pub fn tokens(&self) -> Vec<TokenView> {
        let all = Vec::from_iter(
            self.records
                .lock()
                .iter()
                .filter_map(|(name, it)| Some((name.clone(), it.token.clone()?))),
        );
        all.iter().map(|(name, token)| self.token_view(name, token)).collect()
    }
}

impl Fleet {
    pub(in crate::fleet) fn join_address(&self) -> Option<String> {
        let mesh = &self.started_with.mesh;
        mesh.advertise
            .name
            .as_ref()
            .map(ToString::to_string)
            .or(mesh.advertise.addr.map(|it| it.to_string()))
    }

    pub(super) fn withdraw(&self, token: Option<&Invitation>) -> Result<(), FleetError> {
        self.issuer().zip(token).map_or(Ok(()), |(issuer, token)| issuer.spent.withdraw(token))
    }

    /// How many keys have used a token, or wait for approval with it. After a restore the records may lack some.
    pub(in crate::fleet) fn uses_of(&self, name: &NodeId, token: &Invitation) -> usize {
        let enrolled = self.issuer().map_or(0, |it| it.spent.get(token).keys.len());
        match token.is_batch() {
            true => self.records.lock().uses_of(token, enrolled),
            false => enrolled.max(self.user_of(name, token).is_some().into()),
        }
    }

    /// That of the key which has last replaced another under a name.
    pub(in crate::fleet) fn generation(&self, name: &NodeId) -> Option<i64> {
        trust::successor(&self.value(KEY_PREFIX, name)?).1
    }

    /// The key that has used the token of one name. Every node knows of a replacement, so that outlasts a restore.
    pub(in crate::fleet) fn user_of(&self, name: &NodeId, token: &Invitation) -> Option<String> {
        let holder = self.records.lock().get(name).holder;
        let recorded = holder.filter(|it| it.token == token.hash).map(|it| it.key);
        let Scope::Replacement(replaced) = token.scope else { return recorded };
        let successor = self.value(KEY_PREFIX, name).map(|it| trust::successor(&it));
        recorded.or(successor.filter(|(_, generation)| *generation > replaced).map(|(key, _)| key))
    }

    pub(super) fn token_view(&self, name: &NodeId, token: &Invitation) -> TokenView {
        let (count, used) = (token.count(), self.uses_of(name, token));
        let is_pinned = || {
            let own = self.authority.identity().filter(|_| token.issuer == *self.node());
            own.zip(token.pin.as_ref())
                .is_none_or(|(own, pin)| own.pin() == *pin || own.satisfies_pin(pin))
        };
        let state = match () {
            () if used >= count => "used",
            () if token.expires <= wall() => "expired",
            () if !self.issuers().contains(&token.issuer)
                || self.is_revoked(&token.issuer)
                || self.issuer().is_some_and(|it| it.spent.get(token).is_withdrawn)
                || !is_pinned() =>
            {
                "invalid"
            }
            () => "unused",
        };
        TokenView {
            node_id: name.to_string(),
            state,
            expires_at: rfc3339(token.expires),
            token: None,
            join: None,
            count: token.is_batch().then_some(count),
            used: token.is_batch().then_some(used),
            warning: None,
        }
    }
}
