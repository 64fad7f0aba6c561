//! Refuses the changes of the mesh's configuration that no single node can see to be wrong.

use verge_model::NodeId;
use verge_service::admin::guard::Caller;
use verge_service::fleet::program::OFFER_PREFIX;
use verge_service::fleet::revisions::{BY_INIT, Edit, FILE_PREFIX, Revision, Target};
use verge_service::fleet::{Fleet, PROGRAM, is_in_file_name};

use super::config::ConfigOutcome;

/// Why a change needs force.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Risk {
    #[error("this node lacks revisions that it has had: wait until it has linked")]
    LacksRevisions,
    #[error("this would remove the mesh's authentication and permissions")]
    Opens,
    #[error("{0} has not answered, and may trust only the issuer that this removes")]
    TrustsRemovedIssuer(String),
    #[error("{0} has not answered, and its backlog beyond its grant would be dropped")]
    DropsBacklog(String),
    #[error("{file} is the file of {key} too: send this one under another name, or set both keys")]
    ReplacesFile { file: String, key: String },
    #[error(
        "the credentials of {administrator} would stop working at {node}: a list such as admin.api_keys replaces the whole of the earlier one"
    )]
    LocksOut { administrator: String, node: String },
    #[error("the revocation list names a certificate of the issuer {0}")]
    RevokesIssuer(NodeId),
    #[error(
        "{file} would readmit {count} certificates that its earlier list revokes: revoke them again, unless they have expired"
    )]
    Readmits { file: String, count: usize },
    #[error(
        "no node that has answered would take this program: it runs it already, is of another architecture, has no fleet.release_keys, or has an offer for its role or name"
    )]
    UnwantedProgram,
}

pub(super) struct Change<'a> {
    pub(super) fleet: &'a Fleet,
    pub(super) revision: &'a Revision,
    pub(super) outcome: &'a ConfigOutcome,
    pub(super) caller: &'a Caller,
    pub(super) rollback_to: Option<u64>,
}

impl Change<'_> {
    pub(super) fn risk(&self) -> Option<Risk> {
        let (history, edits) = (self.fleet.history(), &self.revision.edits);
        let opens = self.rollback_to == Some(0) && history.recent().any(|it| it.by == BY_INIT);
        let files = edits.iter().filter(|it| it.key.starts_with(FILE_PREFIX));
        let revoked =
            || files.clone().find_map(|it| self.fleet.issuer_revoked_by(it.value.as_ref()?));
        let readmits = |edit: &Edit| {
            let count = history.revocations_undone_by(edit);
            (count > 0).then(|| Risk::Readmits { file: edit.key.clone(), count })
        };
        (self.fleet.lacks_revisions().then_some(Risk::LacksRevisions))
            .or(opens.then_some(Risk::Opens))
            .or_else(|| self.of_silent_nodes())
            .or_else(|| {
                replaced_file(edits, &history.values()).filter(|_| self.rollback_to.is_none())
            })
            .or_else(|| self.lock_out())
            .or_else(|| revoked().map(Risk::RevokesIssuer))
            .or_else(|| files.clone().find_map(readmits))
            .or_else(|| self.is_program_unwanted().then_some(Risk::UnwantedProgram))
    }

    fn of_silent_nodes(&self) -> Option<Risk> {
        let (fleet, edits) = (self.fleet, &self.revision.edits);
        let keeps =
            |list: &str, issuer: &str| list.split(|c| !is_in_file_name(c)).any(|it| it == issuer);
        let mut lists = edits
            .iter()
            .filter(|it| it.key == "settings.issuers")
            .map(|it| it.value.as_deref().unwrap_or(""));
        let removes_issuer =
            lists.any(|list| !fleet.issuers().iter().all(|it| keeps(list, it.as_str())));
        let enforces = !fleet.grants().is_enforced()
            && edits.iter().any(|it| {
                it.key == "fleet.grants"
                    && it.value.as_ref().is_some_and(|it| it.contains("enforce"))
            });
        let is_confined = |name: &&String| {
            let grant = name.parse::<NodeId>().ok().and_then(|it| fleet.grants().get(it.key()));
            grant.is_some_and(|it| it.limits_messages())
        };
        let silent = self.outcome.unanswered.iter().map(|it| &it.node_id);
        let mut silent = silent.filter(|it| !it.parse().is_ok_and(|it| fleet.is_revoked(&it)));
        match removes_issuer && self.is_usable() {
            true => silent.next().cloned().map(Risk::TrustsRemovedIssuer),
            false => silent.find(|it| enforces && is_confined(it)).cloned().map(Risk::DropsBacklog),
        }
    }

    /// A node that passes a request on does not name its caller, so that may be any of its administrators.
    fn lock_out(&self) -> Option<Risk> {
        let via = self.caller.name.strip_prefix("node ").filter(|_| self.caller.is_peer);
        let node = via.unwrap_or(self.revision.issuer.as_str());
        let mut lost = self.outcome.nodes.get(node)?.locks_out.iter();
        let administrator = lost.find(|it| via.is_some() || **it == self.caller.name)?.clone();
        Some(Risk::LocksOut { administrator, node: node.to_owned() })
    }

    fn is_program_unwanted(&self) -> bool {
        self.revision.edits.iter().any(|it| it.key.starts_with(OFFER_PREFIX) && it.value.is_some())
            && self.is_usable()
            && !self.outcome.nodes.values().any(|it| it.restarts.iter().any(|it| it == PROGRAM))
    }

    /// If not, a node's own refusal says more.
    fn is_usable(&self) -> bool {
        self.outcome.nodes.values().all(|it| it.error.is_none())
    }
}

/// A file that is sent for one key, and changes the file of a key that the edits leave as it is.
fn replaced_file(edits: &[Edit], values: &[Edit]) -> Option<Risk> {
    edits.iter().filter(|it| it.key.starts_with(FILE_PREFIX) && it.value.is_some()).find_map(
        |file| {
            let is_concerned = |it: &&Edit| may_overlap(&it.target, &file.target);
            let differs = values
                .iter()
                .filter(is_concerned)
                .any(|it| it.key == file.key && it.value != file.value);
            let mut others = values.iter().filter(is_concerned).filter(|it| names(it, &file.key));
            let other = others.find(|it| edits.iter().all(|edit| edit.key != it.key))?;
            (differs && edits.iter().any(|it| names(it, &file.key))).then(|| Risk::ReplacesFile {
                file: format!("@{}", file.key),
                key: other.key.clone(),
            })
        },
    )
}

/// Whether the value of a configuration key names the file with this key.
pub(super) fn names(edit: &Edit, file: &str) -> bool {
    let value =
        edit.value.as_deref().filter(|_| !edit.key.starts_with(FILE_PREFIX)).unwrap_or_default();
    value.split(&format!("@{file}")).skip(1).any(|rest| !rest.starts_with(is_in_file_name))
}

fn may_overlap(one: &Target, other: &Target) -> bool {
    one == other || std::mem::discriminant(one) != std::mem::discriminant(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edits(lines: &[&str]) -> Vec<Edit> {
        let edit = |line: &&str| {
            let (key, value) = line.split_once('=').unwrap();
            Edit::new(Target::All, key, Some(value))
        };
        lines.iter().map(edit).collect()
    }

    #[test]
    fn security_a_file_for_one_key_does_not_replace_that_of_another() {
        let values =
            edits(&["files/ca.pem=1", "tls.client_ca=@files/ca.pem", "x=@files/ca.pem.old"]);
        let is_refused = |lines: &[&str]| replaced_file(&edits(lines), &values).is_some();
        assert!(is_refused(&["files/ca.pem=2", "traces.ca_file=@files/ca.pem"]));
        assert!(is_refused(&["files/ca.pem=2", "sinks=[{ ca = '@files/ca.pem' }]"]));
        assert!(!is_refused(&["files/ca.pem=1", "traces.ca_file=@files/ca.pem"]));
        assert!(!is_refused(&["files/ca.pem=2", "log.level=warn"]));
        assert!(!is_refused(&["files/ca.pem=2", "tls.client_ca=@files/ca.pem", "y=@files/ca.pem"]));
    }
}
