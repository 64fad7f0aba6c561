//! Holds the rows of the table `messages` to their node's grant.
//!
//! A sink's rows are whatever a rule makes of a message or an event, and have no topic to check.

use bytes::Bytes;
use verge_mesh_proto::grants::{Grants, Violation};
use verge_mesh_proto::uplink::{Batch, Frame, HELD_BYTES_MAX, decode_rows, encode_rows};
use verge_model::NodeKey;
use verge_storage::record::Record as _;

/// A frame without the rows that are refused. One that is malformed is left to the receiver.
pub(crate) fn screened(grants: &Grants, from: NodeKey, frame: Bytes) -> Bytes {
    match (!grants.has_all_topics(from)).then(|| Frame::decode(&frame)) {
        Some(Ok(Frame::Batch(batch))) => without_refused(grants, from, batch).unwrap_or(frame),
        Some(_) | None => frame,
    }
}

fn without_refused(grants: &Grants, from: NodeKey, batch: Batch) -> Option<Bytes> {
    let raw =
        zstd::bulk::decompress(&batch.bytes, (batch.raw_len as usize).min(HELD_BYTES_MAX)).ok()?;
    let mut rows = decode_rows(&raw, batch.first, batch.last).ok()?;
    let count = rows.len();
    rows.retain(|(_, row)| {
        grants.accepts(from, Some(&row.client_id), &row.topic)
            || !grants.refuses(
                from,
                Violation::Message,
                format_args!("it uplinked {:?}", row.topic),
            )
    });
    if rows.len() == count {
        return None;
    }
    let raw = encode_rows(&rows.iter().map(|(seq, row)| (*seq, row.encode())).collect::<Vec<_>>());
    // Should this fail, the batch is malformed and none of its rows is stored.
    let bytes = zstd::bulk::compress(&raw, 1).unwrap_or_default().into();
    Some(Frame::Batch(Batch { raw_len: raw.len() as u32, bytes, ..batch }).encode())
}
