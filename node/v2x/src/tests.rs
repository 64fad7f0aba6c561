use serde_json::json;

use super::*;

const NOW: u64 = 1_800_000_000_000;

fn read(json: &serde_json::Value) -> Summary {
    summarize(json.to_string().as_bytes(), NOW).unwrap()
}

#[test]
fn both_versions_of_the_envelope_give_the_same_fields() {
    let basic = json!({"station_type": 5, "reference_position": {"latitude": 481_370_000, "longitude": -115_000_000}});
    let old = json!({"type": "cam", "timestamp": NOW, "message": {
        "station_id": 7, "basic_container": basic, "high_frequency_container": {"speed": 1_277, "heading": 1_994}}});
    let new = json!({"message_type": "cam", "timestamp": NOW, "message": {
        "station_id": 7, "basic_container": basic, "high_frequency_container": {
            "basic_vehicle_container_high_frequency": {"speed": {"value": 1_277}, "heading": {"value": 1_994}}}}});
    let cam = read(&old);
    assert_eq!(cam, read(&new));
    assert_eq!(cam.position.map(|it| (it.lat, it.lon)), Some((48.137, -11.5)));
    assert_eq!((cam.speed, cam.heading, cam.time), (Some(12.77), Some(199.4), Some(NOW)));
}

#[test]
fn unavailable_is_never_a_number() {
    let cam = read(&json!({"type": "cam", "message": {
        "basic_container": {"station_type": 0, "reference_position": {"latitude": 900_000_001, "longitude": 1_800_000_001}},
        "high_frequency_container": {"speed": 16_383, "heading": 3_601}}}));
    assert_eq!(cam, Summary::new(Kind::Cam, None));
}

#[test]
fn a_denm_has_its_action_id_cause_and_default_validity() {
    let denm = read(&json!({"message_type": "denm", "message": {
        "management": {"action_id": {"originating_station_id": 9, "sequence_number": 2},
            "detection_time": 5_000, "reference_time": 6_000, "awareness_distance": 3, "termination": 1},
        "situation": {"event_type": {"cause": 94, "subcause": 0}}}}));
    let expected = Warning {
        originating_station_id: 9,
        sequence_number: 2,
        detection_time: 1_072_915_200_000,
        validity_secs: 600,
        relevance_m: Some(500),
        cause: Some(94),
        sub_cause: None,
        termination: Some(Termination::Negation),
    };
    assert_eq!((denm.warning, denm.time), (Some(expected), Some(1_072_915_201_000)));
}

#[test]
fn other_payloads_are_errors_of_one_line() {
    let large = [2; PAYLOAD_BYTES_MAX + 1];
    let denm = br#"{"type": "denm", "message": {}}"#;
    for payload in [&b""[..], b"hello", b"{", b"{}", b"\x02\x02\0", b"\x11\0", denm, &large] {
        assert_eq!(summarize(payload, NOW).unwrap_err().lines().count(), 1);
    }
}

#[cfg(feature = "etsi")]
mod uper {
    use proptest::prelude::*;
    use verge_model::LatLon;

    use super::*;

    fn cam() -> Summary {
        Summary {
            station_type: Some(5),
            time: Some(NOW - 30_000),
            position: Some(LatLon { lat: -33.9, lon: 151.2 }),
            speed: Some(13.5),
            heading: Some(270.0),
            ..Summary::new(Kind::Cam, Some(u32::MAX))
        }
    }

    /// A single-hop broadcast of GeoNetworking with BTP-B.
    fn framed(message: &[u8]) -> Vec<u8> {
        let length = u8::try_from(message.len() + 4).unwrap();
        let headers = [0x11, 0, 0x1a, 1, 0x20, 0x50, 2, 0x80, 0, length, 1, 0];
        [&headers[..], &[0; 28], &[0x07, 0xd1, 0, 0], message].concat()
    }

    #[test]
    fn a_cam_is_read_bare_framed_and_in_an_envelope() {
        let bytes = encode_cam(&cam()).unwrap();
        let text = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, &bytes);
        let envelope = json!({"message_type": "cam", "message": {"payload": text}}).to_string();
        for payload in [&bytes, &framed(&bytes), envelope.as_bytes()] {
            assert_eq!(summarize(payload, NOW), Ok(cam()));
            assert!(to_json(payload).unwrap().contains(r#""speedValue":1350"#));
        }
    }

    proptest! {
        #[test]
        fn a_damaged_message_gives_an_error_or_fields_in_range(
            is_framed: bool,
            changes in prop::collection::vec((0..90_usize, any::<u8>()), 0..6),
            length in 0..120_usize,
        ) {
            let bare = encode_cam(&cam()).unwrap();
            let mut bytes = if is_framed { framed(&bare) } else { bare };
            bytes.resize(120, 0x55);
            changes.into_iter().for_each(|(place, byte)| bytes[place] = byte);
            if let Ok(summary) = summarize(&bytes[..length], NOW) {
                prop_assert!(summary.speed.is_none_or(|it| (0.0..163.83).contains(&it)));
                prop_assert!(summary.heading.is_none_or(|it| (0.0..360.0).contains(&it)));
            }
        }
    }
}
