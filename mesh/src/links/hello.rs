//! Writes and reads the hello, on the rest of each side's first stream.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::Shared;
use super::events::Signal;
use super::lane_reader::{READ_BYTES, ReadLaneError};
use super::link::Link;
use crate::event::LinkEvent;
use crate::frame::{self, Decoder};
use crate::quic::{RecvStream, SendStream};

/// Writes the hello, if one is said.
pub(super) async fn write(hello: Option<oneshot::Receiver<Bytes>>, mut stream: SendStream) {
    let Some(hello) = hello else { return };
    let Ok(bytes) = hello.await else { return };
    // A loss is seen by the link's own task.
    if stream.write_all(&[&frame::length_of(&bytes), &bytes[..]].concat()).await.is_ok() {
        stream.flush().await;
    }
}

/// Reads the peer's hello and tells it. False if it will never be read: the peer ended the stream
/// without one, as it does when it stops, or the connection is at its end.
pub(super) async fn read(shared: &Shared, link: &Arc<Link>, mut stream: RecvStream) -> bool {
    let frame = read_one_frame(&mut stream).await.inspect_err(|error| error.close(link));
    let Ok(Some(bytes)) = frame else { return false };
    let event = LinkEvent::Hello { peer: link.node.clone(), kind: link.kind, bytes };
    shared.events.send(Signal::Hello(event, Arc::clone(link))).await.is_ok()
}

async fn read_one_frame(stream: &mut RecvStream) -> Result<Option<Bytes>, ReadLaneError> {
    let mut decoder = Decoder::default();
    let mut frame = None;
    while let Some(chunk) = stream.read(READ_BYTES).await? {
        decoder.push(&chunk);
        if frame.is_none() {
            frame = decoder.poll_frame()?;
        }
        if frame.is_some() && !decoder.is_empty() {
            return Err(ReadLaneError::BehindHello);
        }
    }
    if decoder.is_empty() { Ok(frame) } else { Err(ReadLaneError::Truncated) }
}
