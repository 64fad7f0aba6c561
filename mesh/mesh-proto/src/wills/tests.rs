//! Transcripts of Will owners and the registry replicas that keep their Wills.

use bytes::Bytes;
use verge_model::Claim;
use verge_storage::record::WillRecord;

use super::*;
use crate::effects::LinkState;

const OWNER: NodeKey = NodeKey(1);
const FIRST: NodeKey = NodeKey(2);
const SECOND: NodeKey = NodeKey(3);

fn keepers(_: &ClientKey) -> Keepers {
    [FIRST, SECOND].into_iter().collect()
}

fn client() -> ClientKey {
    ClientKey::anonymous("obu")
}

fn will(seq: u64, delay_secs: u32) -> KeptWill {
    KeptWill {
        id: MessageId { node: OWNER, incarnation: 1, seq: seq | MessageId::WILL },
        claim: Claim { epoch: 1, node: OWNER },
        delay_secs,
        will: WillRecord {
            topic: "gone/obu".into(),
            payload: Bytes::from_static(b"gone"),
            qos: 1,
            retain: false,
            delay_secs,
            properties: Bytes::new(),
        },
    }
}

/// A keeper, which can talk to everybody.
struct Bed {
    own: NodeKey,
    wills: Wills,
    fx: Effects,
    dead: Vec<NodeKey>,
    /// The owner's.
    life: Incarnation,
}

impl Bed {
    fn new(own: NodeKey) -> Self {
        let mut fx = Effects::default();
        let mut wills = Wills::default();
        for peer in [OWNER, FIRST, SECOND].into_iter().filter(|peer| *peer != own) {
            fx.set_link(peer, LinkKind::Fast, LinkState::Established);
            wills.peer_up(peer, keepers, &mut fx);
        }
        Self { own, wills, fx, dead: Vec::new(), life: 1 }
    }

    fn keep(&mut self, begin: bool, will: Option<KeptWill>) {
        let frame = WillsFrame::Keep { begin, serial: 1, wills: vec![(client(), will)] };
        self.wills.handle_frame((OWNER, self.life), frame, &mut self.fx);
        self.said();
    }

    fn hear(&mut self, peer: NodeKey, frame: WillsFrame) {
        self.wills.handle_frame((peer, 1), frame, &mut self.fx);
    }

    /// A look at this moment.
    fn at(&mut self, millis: u64) -> Vec<String> {
        let (now, dead, own) = (Millis(millis), self.dead.clone(), self.own);
        let others = |client: &ClientKey, owner| {
            keepers(client).into_iter().filter(|keeper| *keeper != owner).collect()
        };
        let due = self.wills.watch(now, |node| !dead.contains(&node), others, own);
        let due = due.into_iter().map(|(client, _)| client).collect();
        let peers: Vec<NodeKey> = [FIRST, SECOND].into_iter().filter(|p| *p != own).collect();
        self.wills.ask(due, &peers, now, &mut self.fx);
        self.said()
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a transcript shows whatever comes")]
    fn said(&mut self) -> Vec<String> {
        self.wills.push(&mut self.fx);
        std::iter::from_fn(|| self.fx.poll())
            .map(|output| match output {
                Output::Send { peer, frame, .. } => match Frame::decode(frame) {
                    Ok(Some(Frame::Wills(WillsFrame::Keep { begin, serial, wills }))) => {
                        let wills: Vec<_> = wills
                            .into_iter()
                            .map(|(_, will)| will.map(|will| will.id.seq << 1 >> 1))
                            .collect();
                        format!("→{} Keep {begin} {serial} {wills:?}", peer.0)
                    }
                    Ok(Some(Frame::Wills(WillsFrame::Ask { clients }))) => {
                        format!("→{} Ask {}", peer.0, clients.len())
                    }
                    Ok(Some(Frame::Wills(WillsFrame::Published { ids }))) => {
                        format!("→{} Published {}", peer.0, ids.len())
                    }
                    other => format!("→{} {other:?}", peer.0),
                },
                Output::PublishWill { will, .. } => format!("publish {}", will.id.seq << 1 >> 1),
                Output::WillsPublished(ids) => format!("published {}", ids.len()),
                other => format!("{other:?}"),
            })
            .collect()
    }
}

#[test]
fn an_owner_tells_two_homes_one_frame_at_a_time_and_all_on_a_new_link() {
    let mut owner = Bed::new(OWNER);
    assert_eq!(owner.said(), ["→2 Keep true 1 []", "→3 Keep true 2 []"]);
    owner.wills.keep(client(), Some(will(7, 0)), &keepers(&client()));
    owner.wills.keep(client(), Some(will(8, 0)), &keepers(&client()));
    assert!(owner.said().is_empty(), "not before the first is answered");
    owner.hear(FIRST, WillsFrame::Kept { serial: 1 });
    owner.hear(SECOND, WillsFrame::Kept { serial: 9 });
    assert_eq!(owner.said(), ["→2 Keep false 3 [Some(8)]"]);
    owner.hear(FIRST, WillsFrame::Kept { serial: 3 });
    owner.wills.keep(client(), None, &keepers(&client()));
    assert_eq!(owner.said(), ["→2 Keep false 4 [None]"]);
    owner.wills.keep(client(), Some(will(9, 0)), &keepers(&client()));
    owner.wills.peer_down(FIRST);
    owner.wills.peer_up(FIRST, keepers, &mut owner.fx);
    assert_eq!(owner.said(), ["→2 Keep true 5 [Some(9)]"]);
}

#[test]
fn when_homes_change_only_who_keeps_a_will_or_is_to_keep_one_is_told() {
    let mut bed = Bed::new(OWNER);
    let moves = |bed: &mut Bed, keepers: &[NodeKey]| {
        bed.wills.rehome(|_| keepers.iter().copied().collect());
        let said = bed.said();
        for (peer, serial) in
            [FIRST, SECOND].into_iter().zip([bed.wills.next_serial - 1, bed.wills.next_serial])
        {
            bed.hear(peer, WillsFrame::Kept { serial });
        }
        said
    };
    assert_eq!(moves(&mut bed, &[FIRST, SECOND]), ["→2 Keep true 1 []", "→3 Keep true 2 []"]);
    assert_eq!(moves(&mut bed, &[FIRST]), [""; 0], "there are none");
    bed.wills.keep(client(), Some(will(5, 0)), &[FIRST].into_iter().collect());
    assert_eq!(bed.said(), ["→2 Keep false 3 [Some(5)]"]);
    assert_eq!(moves(&mut bed, &[SECOND]), ["→2 Keep true 4 []", "→3 Keep false 5 [Some(5)]"]);
    assert_eq!(moves(&mut bed, &[SECOND]), ["→3 Keep true 6 [Some(5)]"]);
}

#[test]
fn a_dead_node_s_will_is_asked_about_then_published_once() {
    let mut keeper = Bed::new(FIRST);
    keeper.said();
    keeper.keep(true, Some(will(7, 2)));
    assert!(keeper.at(50_000).is_empty(), "its node is well");
    keeper.dead.push(OWNER);
    assert!(keeper.at(60_000).is_empty());
    assert!(keeper.at(66_999).is_empty(), "its delay and the grace are not over");
    assert_eq!(keeper.at(67_000), ["→3 Ask 1"]);
    assert!(keeper.at(67_900).is_empty());
    assert_eq!(keeper.at(68_000), ["publish 7"]);
    assert!(keeper.at(99_000).is_empty());
    keeper.wills.published(will(7, 2).id, &mut keeper.fx);
    assert_eq!(keeper.said(), ["→1 Published 1", "→3 Published 1"]);
    // The owner was cut off, and is back with its client: for it the Will is over, too.
    keeper.wills.peer_up(OWNER, keepers, &mut keeper.fx);
    assert_eq!(keeper.said(), ["→1 Published 1", "→1 Keep true 3 []"]);
    keeper.hear(
        OWNER,
        WillsFrame::Keep { begin: true, serial: 5, wills: vec![(client(), Some(will(7, 2)))] },
    );
    assert!(keeper.said().contains(&"→1 Published 1".to_owned()));
    assert_eq!(keeper.wills.kept(), 0);
}

#[test]
fn the_second_keeper_waits_for_the_first_and_is_told() {
    for heard in [true, false] {
        let mut second = Bed::new(SECOND);
        second.said();
        second.keep(true, Some(will(7, 0)));
        second.dead.push(OWNER);
        second.at(10_000);
        assert!(second.at(15_000).is_empty(), "the first is due");
        if heard {
            second.hear(FIRST, WillsFrame::Published { ids: vec![will(7, 0).id] });
            assert_eq!(second.said(), ["published 1"]);
            assert!(second.at(30_000).is_empty());
        } else {
            assert_eq!(second.at(18_000), ["→2 Ask 1"]);
            assert_eq!(second.at(19_000), ["publish 7"]);
        }
    }
    let mut second = Bed::new(SECOND);
    second.said();
    second.keep(true, Some(will(7, 0)));
    second.dead = vec![OWNER, FIRST];
    second.at(10_000);
    assert_eq!(second.at(15_000), ["→2 Ask 1"], "the first is dead as well");
}

#[test]
fn a_client_that_is_elsewhere_or_a_node_that_returns_keeps_the_will_unpublished() {
    let mut keeper = Bed::new(FIRST);
    keeper.said();
    keeper.keep(true, Some(will(7, 0)));
    keeper.dead.push(OWNER);
    keeper.at(10_000);
    assert_eq!(keeper.at(15_000), ["→3 Ask 1"]);
    keeper.hear(SECOND, WillsFrame::Held { clients: vec![client()] });
    assert!(keeper.at(30_000).is_empty(), "the client is with another node");

    keeper.keep(false, Some(will(8, 0)));
    keeper.at(40_000);
    assert_eq!(keeper.at(45_000), ["→3 Ask 1"]);
    keeper.dead.clear();
    assert!(keeper.at(46_000).is_empty(), "the node is well after all");
    keeper.keep(false, None);
    keeper.dead.push(OWNER);
    keeper.at(50_000);
    assert!(keeper.at(90_000).is_empty(), "its owner said that it is over");
    assert_eq!((keeper.wills.kept(), keeper.wills.bytes), (0, 0));
}

#[test]
fn a_node_that_was_killed_and_is_back_at_once_has_lost_its_clients() {
    for returns in [false, true] {
        let mut keeper = Bed::new(FIRST);
        keeper.said();
        keeper.keep(true, Some(will(7, 0)));
        // A new link of the same life changes nothing.
        keeper.keep(true, Some(will(7, 0)));
        assert!(keeper.at(5_000).is_empty() && keeper.at(20_000).is_empty());
        keeper.life = 2;
        let frame = WillsFrame::Keep { begin: true, serial: 2, wills: Vec::new() };
        keeper.wills.handle_frame((OWNER, 2), frame, &mut keeper.fx);
        keeper.said();
        assert_eq!(keeper.wills.kept(), 1);
        assert!(keeper.at(30_000).is_empty(), "it may come back");
        if returns {
            let new = KeptWill { id: MessageId { incarnation: 2, ..will(1, 0).id }, ..will(1, 0) };
            keeper.keep(false, Some(new));
            assert_eq!(keeper.wills.kept(), 1, "it has another Will now");
            assert!(keeper.at(60_000).is_empty());
            continue;
        }
        assert_eq!(keeper.at(35_000), ["→3 Ask 1"]);
        assert_eq!(keeper.at(36_000), ["publish 7"]);
        assert_eq!((keeper.wills.kept(), keeper.wills.bytes), (0, 0));
    }
}

#[test]
fn what_is_kept_is_bounded_and_goes_with_a_node_that_is_forgotten() {
    let mut keeper = Bed::new(FIRST);
    let mut large = will(7, 0);
    large.will.payload = vec![0; WILLS_KEPT_BYTES_MAX].into();
    keeper.keep(true, Some(large));
    assert_eq!((keeper.wills.kept(), keeper.wills.refused()), (0, 1));
    keeper.keep(true, Some(will(8, 0)));
    assert_eq!(keeper.wills.kept(), 1);
    keeper.wills.forget(OWNER);
    assert_eq!((keeper.wills.kept(), keeper.wills.bytes), (0, 0));
    assert_eq!(keeper.wills.poll_timeout(), None);
}

/// An owner that has restarted, and has found Will 7 at time zero.
fn restarted() -> Bed {
    let mut owner = Bed::new(OWNER);
    owner.said();
    owner.wills.recover(OWNER, client(), will(7, 0));
    assert!(owner.at(0).is_empty());
    owner
}

#[test]
fn a_restarted_owner_waits_for_both_keepers_then_asks_and_publishes_once() {
    let mut owner = restarted();
    assert!(owner.at(10_999).is_empty(), "the grace, and a turn for each keeper");
    assert_eq!(owner.at(11_000), ["→2 Ask 1", "→3 Ask 1"]);
    assert_eq!(owner.at(12_000), ["publish 7"]);
    assert!(owner.at(99_000).is_empty());
    assert_eq!((owner.wills.kept(), owner.wills.bytes), (0, 0));
}

#[test]
fn an_isolated_owner_waits_longer_unless_a_keeper_returns() {
    let mut owner = restarted();
    owner.dead = vec![FIRST, SECOND];
    assert!(owner.at(64_999).is_empty());
    assert_eq!(owner.at(65_000), ["→2 Ask 1", "→3 Ask 1"]);
    assert_eq!(owner.at(66_000), ["publish 7"]);

    let mut owner = restarted();
    owner.dead = vec![FIRST, SECOND];
    assert!(owner.at(20_000).is_empty());
    owner.dead = vec![SECOND];
    assert_eq!(owner.at(21_000), ["→2 Ask 1", "→3 Ask 1"]);
}

#[test]
fn a_recovered_will_is_dropped_if_it_was_published_or_its_client_is_connected() {
    let events: [fn(&mut Bed); 3] = [
        |owner| owner.hear(FIRST, WillsFrame::Published { ids: vec![will(7, 0).id] }),
        |owner| owner.hear(SECOND, WillsFrame::Held { clients: vec![client()] }),
        |owner| owner.wills.keep(client(), Some(will(8, 0)), &keepers(&client())),
    ];
    for event in events {
        let mut owner = restarted();
        assert_eq!(owner.at(11_000), ["→2 Ask 1", "→3 Ask 1"]);
        event(&mut owner);
        owner.said();
        assert!(owner.at(12_000).is_empty() && owner.at(99_000).is_empty());
        assert_eq!((owner.wills.kept(), owner.wills.bytes), (0, 0));
    }
}

#[test]
fn a_returning_owner_is_told_of_a_withdrawn_will_but_not_of_one_that_moved() {
    for (current, is_told) in [(None, true), (Some(8), true), (Some(7), false)] {
        let mut keeper = Bed::new(FIRST);
        keeper.said();
        keeper.keep(true, Some(will(7, 0)));
        let current = current.map(|seq| will(seq, 0).id);
        keeper.wills.withdraw(&client(), current);
        assert_eq!(keeper.wills.kept(), 1, "a live owner withdraws its own Wills");
        keeper.dead.push(OWNER);
        keeper.at(10_000);
        keeper.wills.withdraw(&client(), current);
        assert_eq!((keeper.wills.kept(), keeper.wills.bytes), (0, 0));
        keeper.wills.peer_up(OWNER, keepers, &mut keeper.fx);
        assert_eq!(keeper.said().contains(&"→1 Published 1".to_owned()), is_told);
    }
}

#[test]
fn recovered_wills_count_against_the_byte_limit() {
    let mut owner = restarted();
    let bytes = owner.wills.bytes;
    owner.wills.recover(OWNER, client(), will(8, 0));
    let mut large = will(9, 0);
    large.will.payload = vec![0; WILLS_KEPT_BYTES_MAX].into();
    owner.wills.recover(OWNER, ClientKey::anonymous("other"), large);
    assert_eq!((owner.wills.kept(), owner.wills.bytes, owner.wills.refused()), (1, bytes, 1));
}
