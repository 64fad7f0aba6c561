//! Sends a message to a radio, as it is or as an immediate forward.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use verge_config::radios::{SendFormat, SendSection, TxMode};
use verge_model::Millis;

use super::counts::Sent;
use super::rate::SharedRate;

/// One entry of `[[radios.send]]`.
pub(super) struct Sender {
    pub(super) section: SendSection,
    socket: UdpSocket,
    rate: SharedRate,
}

impl Sender {
    pub(super) fn new(section: SendSection) -> io::Result<Self> {
        let any = match section.to {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let socket = UdpSocket::bind(any)?;
        socket.set_nonblocking(true)?;
        // Nothing is read from it.
        socket2::SockRef::from(&socket).set_recv_buffer_size(0)?;
        Ok(Self { rate: SharedRate::new(section.rate_max.into()), section, socket })
    }

    pub(super) fn send(
        &mut self,
        payload: &[u8],
        publisher: &str,
        is_from_radio: bool,
        now: Millis,
    ) -> io::Result<Sent> {
        if is_from_radio && !self.section.relay {
            return Ok(Sent::FromRadio);
        }
        if payload.len() > self.section.payload_bytes_max {
            return Ok(Sent::TooLarge);
        }
        if !self.rate.take(publisher, now) {
            return Ok(Sent::OverRate);
        }
        let to = self.section.to;
        match self.section.format {
            SendFormat::Raw => self.socket.send_to(payload, to),
            SendFormat::Ifm => {
                self.socket.send_to(immediate_forward(&self.section, payload).as_bytes(), to)
            }
        }
        .map(|_| Sent::Done)
    }
}

/// USDOT's RSU specification 4.1, appendix C.
fn immediate_forward(section: &SendSection, payload: &[u8]) -> String {
    let SendSection { kind, psid, priority, channel, .. } = section;
    let mode = if section.mode == TxMode::Cont { "CONT" } else { "ALT" };
    let (signature, payload) =
        (if section.sign { "True" } else { "False" }, hex::encode_upper(payload));
    format!(
        "Version=0.7\nType={kind}\nPSID={psid}\nPriority={priority}\nTxMode={mode}\n\
         TxChannel={channel}\nTxInterval=0\nDeliveryStart=\nDeliveryStop=\n\
         Signature={signature}\nEncryption=False\nPayload={payload}\n"
    )
}
