//! Tells for how long a connection has taken no data.
//!
//! A vehicle that has driven away looks like one that reads slowly, or pauses to write its flash. Such a
//! connection therefore ends early only when its place is needed.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

pub(super) const CHECK_PERIOD: Duration = Duration::from_secs(5);
/// After so many checks without progress a connection gives way to others: 30 s.
const CHECKS_MAX: u32 = 6;

/// 0 unless a write is blocked; then 1 and the checks since.
#[derive(Clone, Default)]
pub(super) struct Stall(Arc<AtomicU32>);

/// A socket that reports to a [`Stall`].
pub(super) struct Watched(pub(super) TcpStream, pub(super) Stall);

impl Stall {
    /// Whether it has lasted too long. Call it every [`CHECK_PERIOD`].
    pub(super) fn check(&self) -> bool {
        let count = |it| (it > 0).then_some(it + 1);
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, count)
            .is_ok_and(|it| it > CHECKS_MAX)
    }

    fn note<T>(&self, write: Poll<T>) -> Poll<T> {
        match write {
            Poll::Ready(_) => self.0.store(0, Ordering::Relaxed),
            Poll::Pending => _ = self.0.fetch_max(1, Ordering::Relaxed),
        }
        write
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write_vectored(cx, parts);
        self.1.note(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_stays_blocked_is_a_stall() {
        let stall = Stall::default();
        assert!(!(0..99).any(|_| stall.check()), "it waits for a chunk or a request");
        for _ in 0..2 {
            let checks =
                (0..99).position(|_| stall.note(Poll::<()>::Pending).is_pending() && stall.check());
            assert_eq!(checks, Some(6));
            assert!(stall.note(Poll::Ready(())).is_ready() && !stall.check());
        }
    }
}
