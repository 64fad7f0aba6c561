//! The reader of V2X messages, and the framing of a radio's datagrams. An input is a payload.

/// Any payload gives an error of one line, or fields in their ranges and JSON that parses.
pub(super) fn run(input: &[u8]) {
    let (header, signed_at) = (verge_v2x::Header::of(input), verge_v2x::signed_at(input));
    // The name is a level of a topic.
    assert!(header.is_none_or(|it| it.name.bytes().all(|byte| byte.is_ascii_lowercase())));
    assert!(signed_at.is_none_or(|it| it >= verge_v2x::ITS_EPOCH_MS));
    if let Some((header, Ok(decoded))) = header.map(|it| (it, verge_v2x::decode(input, 0)))
        && serde_json::from_slice::<serde_json::Value>(input).is_err()
    {
        assert_eq!(
            (header.name, header.station_id),
            (decoded.type_name(), decoded.summary.station_id)
        );
    }
    match verge_v2x::summarize(input, 1_800_000_000_000) {
        Ok(summary) => {
            assert!(summary.speed.is_none_or(|it| (0.0..163.83).contains(&it)));
            assert!(summary.heading.is_none_or(|it| (0.0..360.0).contains(&it)));
            assert!(
                summary.position.is_none_or(|it| it.lat.abs() <= 90.0 && it.lon.abs() <= 180.0)
            );
            assert_eq!(summary.warning.is_some(), summary.kind == verge_v2x::Kind::Denm);
        }
        Err(cause) => assert_eq!(cause.lines().count(), 1, "{cause}"),
    }
    if let Ok(json) = verge_v2x::to_json(input) {
        assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{json}");
    }
}
