//! The HTTP server. It runs on its own thread, so requests do not slow MQTT clients.
//!
//! Shared with `verge-cloud`, which serves its own routes with it.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

use super::page::ApiError;
use crate::shard::on_this_thread;

/// Largest request body; no request needs one.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// How long the server rests when the system gives no more sockets.
const REST: Duration = Duration::from_millis(100);

/// The admin API has its address, and waits to be served.
#[derive(Debug)]
pub struct AdminServer {
    socket: TcpListener,
    addr: SocketAddr,
}

/// Why the admin API cannot be opened: one line for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.line())]
pub struct AdminError {
    addr: SocketAddr,
    source: io::Error,
}

impl AdminError {
    fn line(&self) -> String {
        let Self { addr, source } = self;
        if source.kind() == io::ErrorKind::AddrInUse {
            format!(
                "port in use: admin API {addr}: choose another with --admin, one for each node of \
                 this machine"
            )
        } else {
            format!("admin API {addr}: {source}: check --admin")
        }
    }
}

impl AdminServer {
    /// Opens the address.
    ///
    /// # Errors
    /// It cannot be listened on.
    pub fn bind(addr: SocketAddr) -> Result<Self, AdminError> {
        let failed = |source| AdminError { addr, source };
        let socket = TcpListener::bind(addr).map_err(failed)?;
        socket.set_nonblocking(true).map_err(failed)?;
        let addr = socket.local_addr().map_err(failed)?;
        if !addr.ip().is_loopback() {
            tracing::warn!(%addr, "the admin API has no authentication and is not on loopback");
        }
        Ok(Self { socket, addr })
    }

    /// The address, with the port it really has.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves `routes` until `stop` is true.
    ///
    /// # Errors
    /// The system gives no thread.
    pub fn serve(self, routes: Router, stop: watch::Receiver<bool>) -> io::Result<JoinHandle<()>> {
        Builder::new().name("admin".into()).spawn(move || {
            on_this_thread(async move {
                if let Err(error) = serve(self.socket, routes, stop).await {
                    tracing::error!(%error, "admin API ended");
                }
            });
        })
    }
}

async fn serve(
    socket: TcpListener,
    routes: Router,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let routes = routes
        .fallback(async || ApiError::new(StatusCode::NOT_FOUND, "no such path; see /openapi.json"))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn(refuse_web_pages));
    let socket = tokio::net::TcpListener::from_std(socket)?;
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            // An error says that the sender is gone, and with it the node.
            _ = stop.wait_for(|stop| *stop) => return Ok(()),
        };
        match accepted {
            Ok((stream, _)) => {
                tokio::task::spawn_local(answer(stream, routes.clone()));
            }
            Err(error) => {
                tracing::debug!(%error, "admin API: no connection");
                sleep(REST).await;
            }
        }
    }
}

/// Serves a connection by HTTP/1.1, which every client speaks. `axum::serve` would bring HTTP/2 along,
/// more than half a megabyte of program that nobody asked for.
async fn answer(stream: TcpStream, routes: Router) {
    let routes = TowerToHyperService::new(routes);
    // With a timer, who does not finish what it asks is left after half a minute.
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .serve_connection(TokioIo::new(stream), routes);
    if let Err(error) = served.await {
        tracing::debug!(%error, "admin API: a connection ended early");
    }
}

/// A web page in a browser on this machine reaches loopback, too, but must not command a node.
async fn refuse_web_pages(request: Request, next: Next) -> Response {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    if !reads && request.headers().contains_key(header::ORIGIN) {
        let why = "commands from web pages are refused";
        return ApiError::new(StatusCode::FORBIDDEN, why).into_response();
    }
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named() {
        let held = AdminServer::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let said = AdminServer::bind(held.addr()).unwrap_err().to_string();
        assert!(said.starts_with(&format!("port in use: admin API {}: ", held.addr())), "{said}");
    }
}
