//! Terminals that do not speak MQTT, against other projects' frames and parsers.

mod bench;
mod gbt32960;
mod jt808;
mod teltonika;
mod tenants;

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

use crate::node::Node;
use crate::ports;
use crate::programs::{installed, output_of};
use crate::time::{Duration, SOON};

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/processes/terminals");

/// The node with a listener of a protocol, and more of its keys.
fn listening(node: Node, scheme: &str, keys: &str) -> (Node, SocketAddr) {
    let addr = ports::free();
    (node.with_listeners(&[format!("url='{scheme}://{addr}', {keys}")]), addr)
}

/// The messages of a protocol in `messages.jsonl`, each with its frame.
fn messages(protocol: &str) -> Vec<Value> {
    let all = output_of(installed("python3").arg(format!("{HERE}/encode_messages.py")));
    let all: Vec<Value> = serde_json::from_str(&all).expect("it prints JSON");
    all.into_iter().filter(|message| message["protocol"] == protocol).collect()
}

fn frame_of(message: &Value) -> Vec<u8> {
    hex::decode(message["hex"].as_str().expect("it has a frame")).expect("it is hexadecimal")
}

fn xor(bytes: &[u8]) -> u8 {
    bytes.iter().fold(0, |sum, byte| sum ^ byte)
}

/// A terminal's socket.
struct Line(TcpStream);

impl Line {
    fn to(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).expect("the node listens");
        stream.set_nodelay(true).and(stream.set_read_timeout(Some(SOON))).expect("it is a socket");
        Self(stream)
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the node reads");
    }

    fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).expect("the node answers");
        bytes
    }

    #[track_caller]
    fn expect(&mut self, bytes: &[u8]) {
        assert_eq!(hex::encode(self.read(bytes.len())), hex::encode(bytes));
    }

    fn is_silent_for(&mut self, span: Duration) -> bool {
        self.0.set_read_timeout(Some(span)).expect("it is a socket");
        let read = self.0.peek(&mut [0]);
        self.0.set_read_timeout(Some(SOON)).expect("it is a socket");
        read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Waits for the end, with nothing before it.
    fn is_closed(&mut self) -> bool {
        self.0
            .read(&mut [0])
            .map_or_else(|error| error.kind() == ErrorKind::ConnectionReset, |count| count == 0)
    }
}
