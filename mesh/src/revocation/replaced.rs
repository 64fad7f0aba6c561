//! Refuses the earlier keys of a replaced node, which the index of the CA that replaced it may not list.

use std::collections::BTreeMap;

use rustls::pki_types::CertificateDer;
use verge_model::NodeId;

use super::Revocation;
use crate::enrol::fingerprint;
use crate::peer;
use crate::pki::{Lifetime, generation_of};

/// Each replaced node, with its key's fingerprint and the time of its enrolment in seconds since 1970.
pub(super) type Successors = BTreeMap<NodeId, (String, i64)>;

/// Whose certificate it is, for which key, and since when.
pub(crate) struct Holder {
    node: NodeId,
    key: String,
    /// An enrolled key's generation, which no renewal changes, or a hand-made certificate's date.
    since: i64,
}

impl Holder {
    pub(crate) fn of(leaf: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(leaf).ok()?;
        Some(Self {
            node: peer::node_of(std::slice::from_ref(leaf)).ok()?.node,
            key: fingerprint(parsed.public_key().raw),
            since: generation_of(&parsed).or_else(|| Some(Lifetime::of(leaf)?.at_percent(0)))?,
        })
    }
}

impl Revocation {
    /// Refuses the keys with another fingerprint that a node had until `at`, in seconds since 1970.
    pub fn set_successor(&self, node: NodeId, key: String, at: i64) {
        self.state.write().successors.insert(node, (key, at));
    }

    pub(crate) fn has_successors(&self) -> bool {
        !self.state.read().successors.is_empty()
    }

    /// A later key is accepted: it may be of a successor that this node has not heard of.
    pub(crate) fn is_replaced(&self, holder: &Holder) -> bool {
        let state = self.state.read();
        state
            .successors
            .get(&holder.node)
            .is_some_and(|(key, at)| *key != holder.key && holder.since <= *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_only_earlier_certificates_of_that_node_for_other_keys_are_refused() {
        let check = Revocation::new(Vec::new(), <_>::default());
        check.set_successor("a".parse().unwrap(), "new".into(), 10);
        let refused = [("a", "old", 10), ("a", "new", 10), ("a", "next", 11), ("b", "old", 5)].map(
            |(node, key, since)| {
                check.is_replaced(&Holder { node: node.parse().unwrap(), key: key.into(), since })
            },
        );
        assert_eq!(refused, [true, false, false, false]);
    }
}
