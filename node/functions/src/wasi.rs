//! WASI preview 1 for a process with a clock, random numbers and a log, and no files, sockets,
//! arguments or environment. `wasmi_wasi` would bring in the access to all of those.

use wasmi::{Error, FuncType, Linker, Val, ValType};

use crate::host::{Caller, Host, charge, read, write};

pub(crate) const MODULE: &str = "wasi_snapshot_preview1";

const SUCCESS: i32 = 0;
const BAD_DESCRIPTOR: i32 = 8;
const NOT_SUPPORTED: i32 = 52;

const CHARACTER_DEVICE: u8 = 2;
const NANOS_PER_MILLI: u64 = 1_000_000;

/// Defines one import. Returns false if it cannot be one of WASI.
pub(crate) fn link(
    linker: &mut Linker<Host>,
    name: &str,
    signature: &FuncType,
) -> Result<bool, Error> {
    match name {
        "fd_write" => linker.func_wrap(MODULE, name, fd_write),
        "fd_fdstat_get" => linker.func_wrap(MODULE, name, fd_fdstat_get),
        "random_get" => linker.func_wrap(MODULE, name, random_get),
        "clock_time_get" => {
            linker.func_wrap(MODULE, name, |mut caller: Caller<'_>, _: u32, _: u64, to: u32| {
                let nanos = caller.data().now.saturating_mul(NANOS_PER_MILLI);
                give(&mut caller, to, &nanos.to_le_bytes())
            })
        }
        "clock_res_get" => {
            linker.func_wrap(MODULE, name, |mut caller: Caller<'_>, _: u32, to: u32| {
                give(&mut caller, to, &NANOS_PER_MILLI.to_le_bytes())
            })
        }
        "args_sizes_get" | "environ_sizes_get" => {
            linker.func_wrap(MODULE, name, |mut caller: Caller<'_>, count: u32, bytes: u32| {
                give(&mut caller, count, &[0; 4]).and_then(|_| give(&mut caller, bytes, &[0; 4]))
            })
        }
        "proc_exit" => {
            linker.func_wrap(MODULE, name, |status: i32| Err::<(), _>(Error::i32_exit(status)))
        }
        _ if signature.results() == [ValType::I32] => {
            let errno = errno_of(name);
            linker.func_new(
                MODULE,
                name,
                signature.clone(),
                move |mut caller, parameters, results| {
                    results[0] = Val::I32(errno);
                    charge(&mut caller, parameters.len())
                },
            )
        }
        _ => return Ok(false),
    }?;
    Ok(true)
}

/// The result of a function that does nothing. A C library looks for open directories until it gets `EBADF`.
fn errno_of(name: &str) -> i32 {
    match name.split('_').next() {
        Some("args" | "environ" | "sched") => SUCCESS,
        Some("fd" | "path" | "sock") => BAD_DESCRIPTOR,
        Some(_) | None => NOT_SUPPORTED,
    }
}

fn fd_write(
    mut caller: Caller<'_>,
    fd: u32,
    vectors: u32,
    count: u32,
    to: u32,
) -> Result<i32, Error> {
    let (vectors, mut written) = (read(&mut caller, (vectors, count.saturating_mul(8)))?, 0);
    if !matches!(fd, 1 | 2) {
        return Ok(BAD_DESCRIPTOR);
    }
    for vector in vectors.as_chunks::<4>().0.as_chunks::<2>().0 {
        let [at, length] = vector.map(u32::from_le_bytes);
        let text = read(&mut caller, (at, length))?;
        caller.data_mut().print(&text);
        written += length;
    }
    give(&mut caller, to, &written.to_le_bytes())
}

/// Standard output is a terminal, so that a C library writes each line at once.
fn fd_fdstat_get(mut caller: Caller<'_>, fd: u32, to: u32) -> Result<i32, Error> {
    let mut status = [0; 24];
    status[0] = CHARACTER_DEVICE;
    match fd {
        1 | 2 => give(&mut caller, to, &status),
        _ => charge(&mut caller, 0).map(|()| BAD_DESCRIPTOR),
    }
}

fn random_get(mut caller: Caller<'_>, to: u32, length: u32) -> Result<i32, Error> {
    let mut bytes = Vec::from(read(&mut caller, (to, length))?);
    rand::fill(&mut bytes[..]);
    give(&mut caller, to, &bytes)
}

fn give(caller: &mut Caller<'_>, to: u32, value: &[u8]) -> Result<i32, Error> {
    write(caller, (to, u32::MAX), value).map(|_| SUCCESS)
}
