//! The keys that nodes make for themselves, or are given. A test uses them as a program of the node's account would.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

use ureq::http::{Request, Response, header};
use ureq::middleware::MiddlewareNext;
use ureq::{Body, SendBody};

/// By the address of their admin API.
static FILES: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

pub(crate) fn register(admin: String, file: PathBuf) {
    FILES.lock().unwrap().insert(admin, file);
}

fn key_of(admin: &str) -> Option<String> {
    Some(std::fs::read_to_string(FILES.lock().unwrap().get(admin)?).ok()?.trim().to_owned())
}

/// Gives a request without credentials the key of its node, if that has made one.
pub(crate) fn present(
    mut request: Request<SendBody>,
    next: MiddlewareNext,
) -> Result<Response<Body>, ureq::Error> {
    if let Some(key) = request.uri().authority().and_then(|admin| key_of(admin.as_str())) {
        request
            .headers_mut()
            .entry(header::AUTHORIZATION)
            .or_insert(format!("Bearer {key}").parse().unwrap());
    }
    next.handle(request)
}

/// The same for a command with `--admin`.
pub(crate) fn tell(command: &mut Command) {
    let admin = command.get_args().skip_while(|arg| *arg != "--admin").nth(1);
    if let Some(key) = admin.and_then(|admin| key_of(admin.to_str()?)) {
        command.env("VERGE_API_KEY", key);
    }
}
