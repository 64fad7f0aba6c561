//! What [admission](crate::admission) asks about a client.

use verge_model::Now;
use verge_v2x::Unverified;

use super::authorize::Check;
use super::enforce::publication as request;
use super::provenance::Provenance;
use super::realm_rate;
use crate::admission::{Applicant, Origin, Publication, Refusal, Signature};
use crate::rules::Interest;
use crate::shard::Shard;
use crate::shard::connection::Conn;
use crate::shard::connection::streams::api::Via;
use crate::shared::NodeShared;

/// A client with a connection.
pub(in crate::shard) struct Connected<'a> {
    pub(in crate::shard) shard: &'a mut Shard,
    pub(in crate::shard) via: Via,
    /// False if the connection is known to have no payload limit and no quota.
    pub(in crate::shard) has_limits: bool,
    pub(in crate::shard) now: Now,
}

impl Connected<'_> {
    #[inline(always)]
    fn limited(&self) -> Option<&Conn> {
        if self.has_limits { self.shard.conns.get(&self.via.conn) } else { None }
    }

    /// Whether it is a terminal with a command in flight. Its queue shrinks only if its login and the command's outcome
    /// are stored, so a quota that this queue has filled must not refuse those.
    #[inline(never)]
    fn has_open_command(&self) -> bool {
        let no = self.limited().filter(|conn| conn.is_terminal()).and_then(Conn::session);
        let session = no.and_then(|no| self.shard.sessions.get(&no));
        session.is_some_and(|session| session.outbound.inflight_len() > 0)
    }
}

impl Applicant for Connected<'_> {
    #[inline(always)]
    fn shared(&self) -> &NodeShared {
        &self.shard.shared
    }

    #[inline(always)]
    fn exceeds_payload_max(&self, bytes: usize) -> bool {
        self.limited().and_then(Conn::payload_bytes_max).is_some_and(|max| bytes > max)
    }

    #[inline(always)]
    fn is_beyond_quota(&mut self) -> bool {
        let usage = self.limited().and_then(|conn| conn.usage().cloned());
        usage.is_some_and(|usage| {
            !self.has_open_command() && self.shard.is_beyond_queue_quota(&usage, self.now)
        })
    }

    #[inline(always)]
    fn is_beyond_rate(&mut self, publication: &Publication<'_>) -> bool {
        self.has_limits && !realm_rate::admits(self.shard, self.via.conn, publication, self.now)
    }

    #[inline(always)]
    fn permission(&mut self, publication: &Publication<'_>) -> Result<(), Refusal> {
        let Shard { authz, conns, .. } = self.shard;
        if !authz.is_active() {
            return Ok(());
        }
        let request = request(publication.named, publication.qos, publication.retain);
        match conns.get_mut(&self.via.conn).map(|conn| authz.check(conn, &request)) {
            Some(Check::Allow) => Ok(()),
            Some(Check::Deny) | None => Err(Refusal::Denied),
            Some(Check::Pending) => Err(Refusal::Undecided),
            Some(Check::Unavailable) => Err(Refusal::Unavailable),
        }
    }

    #[inline(always)]
    fn mountpoint(&self) -> Option<&str> {
        self.shard.mountpoint(self.via.conn)
    }

    #[inline(always)]
    fn signature(&mut self, publication: &Publication<'_>) -> Signature {
        if publication.origin != Origin::Client {
            return Signature::Unknown;
        }
        if self.shard.is_of_operator(self.via.conn) {
            return Signature::Waived;
        }
        let verifications = self.shard.verifications.as_mut();
        let verdict = verifications.and_then(|all| all.take(self.via, publication.payload));
        let verdict = verdict.unwrap_or(Err(Unverified::Overloaded));
        self.shard.shared.extensions.v2x.signed.count(verdict);
        Signature::Verified(verdict)
    }

    #[inline(always)]
    fn may_have_schema(&mut self, topic: &str) -> bool {
        let Some(known) = self.shard.planner.known_topic(topic) else { return true };
        let interest = known.interest;
        self.shard.planner.keep(known);
        interest != Interest::None
    }
}

/// The client that has left a Will or a delayed message.
pub(in crate::shard) struct Absent<'a> {
    pub(in crate::shard) shard: &'a mut Shard,
    pub(in crate::shard) author: &'a str,
    pub(in crate::shard) provenance: &'a Provenance,
    pub(in crate::shard) now: Now,
}

impl Applicant for Absent<'_> {
    fn shared(&self) -> &NodeShared {
        &self.shard.shared
    }

    fn is_beyond_quota(&mut self) -> bool {
        let usage = self.shared().realms.usage_of_author(self.author);
        usage.is_some_and(|usage| self.shard.is_beyond_queue_quota(&usage, self.now))
    }

    fn is_banned(&self, topic: &str) -> bool {
        self.shard.authz.bans(self.author, self.provenance, topic, self.shared(), self.now)
    }
}
