//! Session lookups: tracks who asked for a session's owner, and answers them.

use verge_broker_types::ids::ShardIndex;
use verge_mesh_proto::crdt::sessions::RegistryEntry;
use verge_mesh_proto::{LinkKind, LookupAnswer};
use verge_model::{ClientKey, NodeKey};

use super::Hub;
use super::api::HubOutput;
use crate::mail::Mail;
use crate::shard::api::Answered;

/// Who wants to know who owns a session.
#[derive(Debug, Clone, Copy)]
pub(super) enum Asker {
    /// A shard, under its number.
    Shard(ShardIndex, u64),
    /// The operator, under the driver's number.
    Operator(u64),
}

impl Hub {
    /// Keeps in mind who asks; its number among the questions.
    pub(super) fn ask(&mut self, asker: Asker) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        self.asked.insert(number, asker);
        number
    }

    /// A node that is a home of the session itself need not wait for the others to ask its owner.
    pub(super) fn hint(&mut self, to: ShardIndex, ticket: u64, client: &ClientKey) {
        // A node that was a home once has what it knew then.
        let is_home = self.core.homes_of(client).contains(&self.shared.node);
        let entry = self.core.registry_entry(client).filter(|entry| is_home && !entry.is_ended());
        let owner = entry.as_ref().map(RegistryEntry::owner_node);
        if owner.is_some_and(|owner| self.core.is_linked(owner, LinkKind::Fast)) {
            let mail = entry.map(|entry| Mail::LookupHint { ticket, entry: Box::new(entry) });
            self.outputs.extend(mail.map(|mail| HubOutput::Mail { to, mail }));
        }
    }

    /// Who asked for the owner of a session is told.
    pub(super) fn looked_up(&mut self, answer: LookupAnswer) {
        let LookupAnswer { ticket, client, entry, complete, all, heard } = answer;
        let entry = entry.map(Box::new);
        let is_linked = |home: &NodeKey| self.core.is_linked(*home, LinkKind::Fast);
        let is_unknown = entry.as_deref().is_none_or(RegistryEntry::is_ended);
        let is_silence = is_unknown && !heard && self.core.homes_of(&client).iter().any(is_linked);
        let output = match self.asked.remove(&ticket) {
            // A linked home that is slow may know the session. The shard's question times out.
            Some(Asker::Shard(..)) if is_silence => return,
            Some(Asker::Shard(to, ticket)) => {
                let answered = match (complete, heard) {
                    (true, _) if all => Answered::All,
                    (true, _) => Answered::Living,
                    (false, true) => Answered::Some,
                    (false, false) => Answered::Nobody,
                };
                HubOutput::Mail { to, mail: Mail::LookupAnswer { ticket, entry, answered } }
            }
            Some(Asker::Operator(ticket)) => {
                let homes = self.core.homes_of(&client).to_vec();
                HubOutput::Found { ticket, entry, complete: complete && all, homes }
            }
            None => return,
        };
        self.outputs.push_back(output);
    }
}
