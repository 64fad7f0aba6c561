//! What AssemblyScript's standard library imports from its host, unless it is compiled for WASI.

use wasmi::{Error, Linker};

use crate::host::{Caller, Host, LINE_BYTES_MAX, charge, read};

pub(crate) const MODULE: &str = "env";

/// Defines one import. Returns false if it is unknown.
pub(crate) fn link(linker: &mut Linker<Host>, name: &str) -> Result<bool, Error> {
    match name {
        "abort" => linker.func_wrap(MODULE, name, abort),
        "trace" => linker.func_wrap(
            MODULE,
            name,
            |caller: Caller<'_>, text: u32, count: u32, a: f64, b: f64, c: f64, d: f64, e: f64| {
                log(caller, text, &[a, b, c, d, e][..count.min(5) as usize])
            },
        ),
        "console.log" | "console.debug" | "console.info" | "console.warn" | "console.error" => {
            linker.func_wrap(MODULE, name, |caller: Caller<'_>, text: u32| log(caller, text, &[]))
        }
        // The clock stands still during a call.
        "console.time" | "console.timeLog" | "console.timeEnd" => {
            linker.func_wrap(MODULE, name, |mut caller: Caller<'_>, _: u32| charge(&mut caller, 0))
        }
        "console.assert" => {
            linker.func_wrap(MODULE, name, |mut caller: Caller<'_>, holds: u32, text: u32| {
                if holds == 0 { log(caller, text, &[]) } else { charge(&mut caller, 0) }
            })
        }
        "seed" => linker.func_wrap(MODULE, name, |mut caller: Caller<'_>| {
            charge(&mut caller, 0).map(|()| rand::random::<f64>())
        }),
        "Date.now" | "performance.now" => {
            linker.func_wrap(MODULE, name, |mut caller: Caller<'_>| {
                charge(&mut caller, 0).map(|()| caller.data().now as f64)
            })
        }
        _ => return Ok(false),
    }?;
    Ok(true)
}

fn abort(
    mut caller: Caller<'_>,
    text: u32,
    file: u32,
    line: u32,
    column: u32,
) -> Result<(), Error> {
    let [text, file] = [text, file].map(|at| string(&mut caller, at).unwrap_or_default());
    Err(Error::new(format!("it aborted at {file}:{line}:{column}: {text}")))
}

fn log(mut caller: Caller<'_>, text: u32, numbers: &[f64]) -> Result<(), Error> {
    let text = string(&mut caller, text)?;
    let line = numbers.iter().fold(text, |line, number| format!("{line} {number:?}"));
    caller.data_mut().log(line.as_bytes());
    Ok(())
}

/// The start of a string, which is UTF-16 after its length in bytes.
fn string(caller: &mut Caller<'_>, at: u32) -> Result<String, Error> {
    let header = read(caller, (at.wrapping_sub(4), 4))?;
    let length = header.first_chunk().map_or(0, |it| u32::from_le_bytes(*it));
    let bytes = read(caller, (at, length.min(2 * LINE_BYTES_MAX as u32)))?;
    let units: Vec<_> = bytes.as_chunks().0.iter().map(|it| u16::from_le_bytes(*it)).collect();
    Ok(String::from_utf16_lossy(&units))
}
