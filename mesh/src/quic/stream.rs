//! The two ends of a unidirectional stream.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use quinn_proto::{ConnectionError, StreamId, VarInt};

use super::Connection;

/// The code with which a stream that is dropped is stopped or reset.
const ABANDONED: VarInt = VarInt::from_u32(0);

#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("the peer reads the stream no more")]
    Stopped,
    #[error(transparent)]
    Lost(#[from] ConnectionError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("the peer has reset the stream")]
    Reset,
    #[error(transparent)]
    Lost(#[from] ConnectionError),
}

/// Dropping it finishes the stream.
pub(crate) struct SendStream {
    conn: Connection,
    id: StreamId,
}

impl SendStream {
    pub(super) fn new(conn: Connection, id: StreamId) -> Self {
        Self { conn, id }
    }

    /// A stream with a higher one is sent first.
    pub(crate) fn set_priority(&self, priority: i32) {
        let _ = self.conn.shared().state.lock().quic.send_stream(self.id).set_priority(priority);
    }

    pub(crate) async fn write_all(&mut self, mut bytes: &[u8]) -> Result<(), WriteError> {
        poll_fn(|cx| {
            let mut state = self.conn.shared().state.lock();
            self.conn.schedule();
            while !bytes.is_empty() {
                match state.quic.send_stream(self.id).write(bytes) {
                    Ok(written) => bytes = &bytes[written..],
                    Err(quinn_proto::WriteError::Blocked) => {
                        return state.wait_for_stream(self.id, cx).map_err(WriteError::Lost);
                    }
                    Err(_) => return Poll::Ready(Err(WriteError::Stopped)),
                }
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Finishes the stream, and waits until the peer has all of it or never will.
    pub(crate) async fn flush(self) {
        self.finish();
        let _ = poll_fn(|cx| {
            let mut state = self.conn.shared().state.lock();
            match state.quic.send_stream(self.id).stopped() {
                Ok(None) => state.wait_for_stream(self.id, cx),
                Ok(Some(_)) | Err(_) => Poll::Ready(Ok(())),
            }
        })
        .await;
    }

    fn finish(&self) {
        let mut state = self.conn.shared().state.lock();
        let mut stream = state.quic.send_stream(self.id);
        if let Err(quinn_proto::FinishError::Stopped(_)) = stream.finish() {
            let _ = stream.reset(ABANDONED);
        }
        self.conn.schedule();
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Dropping it tells the peer to send no more.
pub(crate) struct RecvStream {
    conn: Connection,
    id: StreamId,
}

impl RecvStream {
    pub(super) fn new(conn: Connection, id: StreamId) -> Self {
        Self { conn, id }
    }

    /// The next bytes, or `None` at the end. What arrived before the connection ended is still read.
    pub(crate) fn poll_read(
        &mut self,
        cx: &Context<'_>,
        bytes_max: usize,
    ) -> Poll<Result<Option<Bytes>, ReadError>> {
        let mut state = self.conn.shared().state.lock();
        let mut stream = state.quic.recv_stream(self.id);
        let Ok(mut chunks) = stream.read(true) else { return Poll::Ready(Ok(None)) };
        let chunk = chunks.next(bytes_max);
        if chunks.finalize().should_transmit() {
            self.conn.schedule();
        }
        match chunk {
            Ok(chunk) => Poll::Ready(Ok(chunk.map(|chunk| chunk.bytes))),
            Err(quinn_proto::ReadError::Reset(_)) => Poll::Ready(Err(ReadError::Reset)),
            Err(quinn_proto::ReadError::Blocked) => {
                state.wait_for_stream(self.id, cx).map_err(ReadError::Lost)
            }
        }
    }

    pub(crate) async fn read(&mut self, bytes_max: usize) -> Result<Option<Bytes>, ReadError> {
        poll_fn(|cx| self.poll_read(cx, bytes_max)).await
    }

    /// Reads so many bytes, or fewer if the stream ends.
    pub(crate) async fn read_up_to(&mut self, count: usize) -> Result<Vec<u8>, ReadError> {
        let mut bytes = Vec::new();
        while bytes.len() < count
            && let Some(chunk) = self.read(count - bytes.len()).await?
        {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }
}

impl Drop for RecvStream {
    fn drop(&mut self) {
        if self.conn.shared().state.lock().quic.recv_stream(self.id).stop(ABANDONED).is_ok() {
            self.conn.schedule();
        }
    }
}
