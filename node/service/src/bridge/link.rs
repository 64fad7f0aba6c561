//! The transport of one bridge connection, with its Keep Alive and timeouts.

use std::time::Duration;

use bytes::Buf as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::sleep;
use verge_client::net::Transport;
use verge_model::Millis;

use super::TIMEOUT;
use super::fence::Fence;
use super::protocol::Protocol;

/// No message is written behind so many bytes that wait for the transport.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

pub(super) struct Link {
    pub(super) protocol: Protocol,
    pub(super) fence: Fence,
    reader: ReadHalf<Box<dyn Transport>>,
    writer: WriteHalf<Box<dyn Transport>>,
    is_flushed: bool,
    pub(super) opened_at: Millis,
    written_at: Millis,
    /// When the transport last moved bytes, or an answer was first awaited.
    pub(super) active_at: Millis,
    is_pinged: bool,
}

impl Link {
    pub(super) fn new(protocol: Protocol, transport: Box<dyn Transport>, now: Millis) -> Self {
        let (reader, writer) = tokio::io::split(transport);
        let (opened_at, written_at, active_at) = (now, now, now);
        Self {
            protocol,
            fence: Fence::default(),
            reader,
            writer,
            is_flushed: true,
            opened_at,
            written_at,
            active_at,
            is_pinged: false,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.protocol.has_room() && self.protocol.output.len() < OUTPUT_BYTES_MAX
    }

    pub(super) fn awaits_answer(&self) -> bool {
        self.is_pinged || !self.protocol.is_accepted() || self.protocol.in_flight().len() > 0
    }

    /// Waits once for the transport, the keep alive, or `due`.
    pub(super) async fn turn(
        &mut self,
        due: Option<Millis>,
        now: impl Fn() -> Millis,
    ) -> Result<(), String> {
        let keep_alive = Duration::from_secs(self.protocol.keep_alive_secs.into());
        let ping_at = (!keep_alive.is_zero() && !self.is_pinged && self.protocol.is_accepted())
            .then(|| self.written_at + keep_alive / 2);
        let late_at = self.awaits_answer().then(|| self.active_at + TIMEOUT);
        let wake = [due, ping_at, late_at].into_iter().flatten().min();
        let Self { protocol: Protocol { input, output, .. }, reader, writer, is_flushed, .. } =
            self;
        let has_output = !(output.is_empty() && *is_flushed);
        let outward = async {
            if output.is_empty() {
                writer.flush().await.map(|()| 0)
            } else {
                writer.write(output).await
            }
        };
        input.reserve(16 << 10);
        tokio::select! {
            // After a pause of the caller, an answer that has come goes before its deadline.
            biased;
            written = outward, if has_output => {
                let written = written.map_err(|error| error.to_string())?;
                output.advance(written);
                (*is_flushed, self.written_at) = (written == 0, now());
                if !output.is_empty() {
                    self.active_at = now();
                }
            }
            read = reader.read_buf(input) => match read.map_err(|error| error.to_string())? {
                0 => return Err("the broker has closed the connection".to_owned()),
                bytes => {
                    (self.active_at, self.is_pinged) = (now(), false);
                    self.fence.note_read(bytes, self.active_at);
                }
            },
            () = sleep(wake.map_or(TIMEOUT, |wake| wake.since(now()))) => {
                if late_at.is_some_and(|at| at <= now()) {
                    return Err("no answer in time".to_owned());
                }
                if ping_at.is_some_and(|at| at <= now()) {
                    if !self.awaits_answer() {
                        self.active_at = now();
                    }
                    self.is_pinged = true;
                    self.protocol.ping().map_err(|fault| fault.to_string())?;
                }
            }
        }
        Ok(())
    }
}
