//! The issuer's end.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::SignatureScheme;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::{challenge, receive, send};
use crate::close::CloseCode;
use crate::pem::version1::is_signed;
use crate::quic::Connection;
use crate::socket;

/// Connections at once, in all and from one address. Others are closed, and try again.
/// Many units share the address of a carrier's NAT, and waiting costs the issuer less than another handshake.
const CONNECTIONS_MAX: (usize, usize) = (512, 128);

const REQUEST_BYTES_MAX: usize = 32 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the grants of a large mesh on a slow path.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// A request from somebody who has proven nothing but the possession of a key.
#[derive(Debug)]
pub struct Applicant {
    /// Where it comes from.
    pub addr: SocketAddr,
    /// The key's `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
    pub request: Vec<u8>,
    /// Takes the answer.
    pub answer: oneshot::Sender<Vec<u8>>,
}

pub(crate) struct Server {
    applicants: mpsc::Sender<Applicant>,
    connected: Mutex<Vec<IpAddr>>,
}

impl Server {
    pub(crate) fn new() -> (Arc<Self>, mpsc::Receiver<Applicant>) {
        let (applicants, receiver) = mpsc::channel(CONNECTIONS_MAX.0);
        (Arc::new(Self { applicants, connected: Mutex::default() }), receiver)
    }

    pub(crate) async fn serve(self: Arc<Self>, conn: Connection, authorities: Vec<u8>) {
        let addr = socket::canonical(conn.remote_address());
        if !self.enter(addr.ip()) {
            return conn.close(CloseCode::Asked.varint(), b"the issuer is busy");
        }
        tokio::select! {
            _ = timeout(ANSWER_TIMEOUT, self.exchange(&conn, addr, &authorities)) => {}
            // Flow control does not cover datagrams. This also returns when the connection is closed.
            _ = conn.read_datagram() => {}
        }
        self.connected.lock().extract_if(.., |ip| *ip == addr.ip()).next();
    }

    fn enter(&self, ip: IpAddr) -> bool {
        let mut connected = self.connected.lock();
        let has_room = connected.len() < CONNECTIONS_MAX.0
            && connected.iter().filter(|it| **it == ip).count() < CONNECTIONS_MAX.1;
        connected.extend(has_room.then_some(ip));
        has_room
    }

    async fn exchange(
        &self,
        conn: &Connection,
        addr: SocketAddr,
        authorities: &[u8],
    ) -> Option<()> {
        let asking = async {
            send(conn, authorities).await?;
            receive(conn, REQUEST_BYTES_MAX).await
        };
        let message = timeout(REQUEST_TIMEOUT, asking).await.ok()??;
        let (key, rest) = field(&message)?;
        let (signature, request) = field(rest)?;
        if !is_signed(key, SignatureScheme::ECDSA_NISTP256_SHA256, &challenge(conn)?, signature) {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        let applicant =
            Applicant { addr, public_key: key.to_vec(), request: request.to_vec(), answer };
        self.applicants.send(applicant).await.ok()?;
        let answer = answered.await.ok()?;
        let answering = async {
            send(conn, &answer).await?;
            Some(conn.closed().await)
        };
        // A refused applicant must not keep its place for long.
        let time = if answer.len() < REQUEST_BYTES_MAX { REQUEST_TIMEOUT } else { ANSWER_TIMEOUT };
        timeout(time, answering).await.ok()?.map(drop)
    }
}

/// A field with its length in one byte, and what follows it.
fn field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*length))
}
