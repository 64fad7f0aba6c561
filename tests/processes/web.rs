//! A small HTTP server that imitates an operator's own services.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use crate::ports;

/// A status and a body.
pub(crate) type Response = (u16, Vec<u8>);

/// Serves until the test program ends. `answer` gets a request's head and body.
pub(crate) fn serve(
    answer: impl Fn(&str, &[u8]) -> Response + Send + Sync + 'static,
) -> SocketAddr {
    let addr = ports::free();
    let (listener, answer) = (TcpListener::bind(addr).unwrap(), Arc::new(answer));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let answer = Arc::clone(&answer);
            std::thread::spawn(move || exchange(&stream, &*answer));
        }
    });
    addr
}

fn exchange(mut stream: &TcpStream, answer: &dyn Fn(&str, &[u8]) -> Response) -> Option<()> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|count| *count > 0)?;
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    let (status, body) = answer(&head, &body);
    let head = format!(
        "HTTP/1.1 {status} X\r\ncontent-type: application/json\r\nconnection: close\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), &body].concat()).ok()
}
