use bytes::Bytes;

use super::*;
use crate::effects::LinkState;
use crate::output::Output;

/// Accepts the settings of the node `issuer` only.
pub(super) struct OneIssuer;

impl Authority for OneIssuer {
    fn verify(&self, setting: &Setting) -> Result<(), String> {
        if setting.issuer.as_str() == "issuer" { Ok(()) } else { Err("no issuer".into()) }
    }
}

pub(super) fn setting(issuer: &str, key: &str, stamp: u64, value: Option<&'static str>) -> Setting {
    Setting {
        key: key.to_owned(),
        stamp,
        issuer: issuer.parse().unwrap(),
        value: value.map(Bytes::from),
        certificates: vec![0; 2_000].into(),
        signature: Bytes::new(),
    }
}

/// Links two replicas, and returns them once no frame is under way.
fn exchanged(stored: [Vec<Setting>; 2]) -> [Settings; 2] {
    let mut nodes = stored.map(|stored| {
        let (mut settings, mut fx) = (Settings::default(), Effects::default());
        settings.open(stored, Arc::new(OneIssuer));
        fx.set_link(NodeKey(7), LinkKind::Fast, LinkState::Established);
        settings.peer_up(NodeKey(7), &mut fx);
        (settings, fx)
    });
    let mut frames = 0;
    while let Some((from, output)) = (0..2).find_map(|at| Some((at, nodes[at].1.poll()?))) {
        let Output::Send { frame, .. } = output else { panic!("{output:?}") };
        let Ok(Some(Frame::Settings(frame))) = Frame::decode(frame) else { panic!("no frame") };
        let (settings, fx) = &mut nodes[1 - from];
        settings.handle_frame(NodeKey(7), frame, fx);
        frames += 1;
        assert!(frames < 10_000, "the exchange does not end");
    }
    nodes.map(|(settings, _)| settings)
}

#[test]
fn replicas_converge_over_many_pages_and_a_removal_wins() {
    let many = (0..5_000).map(|number| setting("issuer", &format!("k{number}"), 5, Some("v")));
    let other = vec![setting("issuer", "k1", 5, None), setting("issuer", "k2", 4, Some("old"))];
    let [mut one, other] = exchanged([many.collect(), other]);
    assert_eq!(
        (other.table.len(), other.table.digest(Scope::All)),
        (5_000, one.table.digest(Scope::All))
    );
    assert_eq!(one.poll_changed(), Some(setting("issuer", "k1", 5, None)));
    assert_eq!(one.poll_changed(), None);
}

#[test]
fn security_settings_of_other_nodes_and_of_revoked_issuers_are_refused() {
    let [mut honest, _] = exchanged([Vec::new(), vec![setting("thief", "k", 9, Some("v"))]]);
    assert_eq!(honest.poll_changed(), None);
    let revocation = setting("other", "revoked-node/issuer", 1, Some("{}"));
    let [mut honest, _] = exchanged([vec![revocation], vec![setting("issuer", "k", 9, Some("v"))]]);
    assert_eq!(honest.poll_changed(), None);
}

#[test]
fn only_a_unit_among_many_puts_off_its_announcement_and_only_once() {
    for (is_unit, peers, due) in
        [(true, 33, Some(Millis(5_000))), (true, 32, None), (false, 33, None)]
    {
        let (mut settings, mut fx) =
            (Settings { is_unit, ..Settings::default() }, Effects::default());
        settings.open(Vec::new(), Arc::new(OneIssuer));
        (0..peers).for_each(|it| fx.set_link(NodeKey(it), LinkKind::Fast, LinkState::Established));
        for now in [0, 1_000] {
            settings.receive(NodeKey(0), setting("issuer", "k", now, Some("v")), &mut fx);
            settings.handle_timeout(Millis(now), &mut fx);
            assert_eq!(settings.poll_timeout(), due);
        }
        settings.handle_timeout(Millis(5_000), &mut fx);
        assert!(fx.poll().is_some() && settings.poll_timeout().is_none());
    }
}
