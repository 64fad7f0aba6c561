//! One instance of a module, with its limits of fuel and memory.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use wasmi::{
    CompilationMode, Config, Engine, Error, Linker, Module, Store, StoreLimitsBuilder, TrapCode,
    TypedFunc,
};

use crate::function::{Call, Function};
use crate::host::{self, Host, one_line};
use crate::runner::Report;
use crate::sender::Sender;
use crate::state::State;
use crate::{Result, assemblyscript, wasi};

/// Largest module.
pub const MODULE_BYTES_MAX: usize = 1 << 20;

const MEMORY_BYTES_MAX: usize = 8 << 20;
const TABLE_ELEMENTS_MAX: usize = 10_000;

/// The fuel of one call, and of initialisation: about one unit for an instruction.
const FUEL_MAX: u64 = 10_000_000;

const ENTRY: &str = "verge_call";

/// The initialisers of a WASI reactor and of a WASI command.
const INITIALIZER: &str = "_initialize";
const START: &str = "_start";

pub(crate) struct Sandbox {
    store: Store<Host>,
    entry: TypedFunc<(), i32>,
    /// Whether its initialiser has stored entries.
    pub(crate) has_initial_state: bool,
}

impl Sandbox {
    /// Links and initialises a module. What it logs meanwhile is reported with the first call.
    pub(crate) fn new(
        module: &Module,
        (function, node): (&Arc<Function>, &Arc<str>),
        state: &mut State,
        now: u64,
    ) -> Result<Self> {
        let bytes_before = state.bytes();
        let limits = StoreLimitsBuilder::new()
            .memory_size(MEMORY_BYTES_MAX)
            .table_elements(TABLE_ELEMENTS_MAX)
            .memories(1)
            .tables(1)
            .trap_on_grow_failure(true);
        let host = Host {
            function: Arc::clone(function),
            node: Arc::clone(node),
            limits: limits.build(),
            state: std::mem::take(state),
            is_initializing: true,
            line: Vec::new(),
            call: Call::default(),
            sender: Sender::default(),
            now,
            report: Report::default(),
            output_bytes: 0,
        };
        let mut store = Store::new(module.engine(), host);
        store.limiter(|host| &mut host.limits);
        let entry = guarded(|| instantiate(&mut store, module));
        let host = store.data_mut();
        (*state, host.is_initializing) = (std::mem::take(&mut host.state), false);
        if !std::mem::take(&mut host.report.effects).is_empty() {
            host.report.denials.push("the outputs of the initialiser were dropped".to_owned());
        }
        let entry = entry.map_err(|error| explain(&error))?;
        Ok(Self { store, entry, has_initial_state: state.bytes() != bytes_before })
    }

    /// Runs one call. Returns its report, and whether the instance can be used again.
    pub(crate) fn call(
        &mut self,
        sender: Sender,
        call: &mut Call,
        state: &mut State,
        now: u64,
    ) -> (Report, bool) {
        let host = self.store.data_mut();
        host.sender = sender;
        (host.call, host.state) = (std::mem::take(call), std::mem::take(state));
        (host.now, host.output_bytes) = (now, 0);
        let outcome = guarded(|| {
            self.store.set_fuel(FUEL_MAX)?;
            self.entry.call(&mut self.store, ())
        });
        let fuel = FUEL_MAX - self.store.get_fuel().unwrap_or(0);
        let host = self.store.data_mut();
        (*call, *state) = (std::mem::take(&mut host.call), std::mem::take(&mut host.state));
        host.print(b"\n");
        let error = match &outcome {
            Ok(0) => None,
            Ok(code) => Some(format!("it returned {code}")),
            Err(error) => Some(explain(error)),
        };
        let callers = std::mem::take(&mut call.callers);
        (Report { error, fuel, callers, ..std::mem::take(&mut host.report) }, outcome.is_ok())
    }
}

/// A panic of the interpreter is a trap, so that the state comes back from its store.
fn guarded<T>(
    work: impl FnOnce() -> std::result::Result<T, Error>,
) -> std::result::Result<T, Error> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(Error::new("the interpreter failed")))
}

/// Each module has an engine of its own, because an engine never frees compiled code.
pub(crate) fn compile(wasm: &[u8]) -> Result<Module> {
    if wasm.len() > MODULE_BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {MODULE_BYTES_MAX}", wasm.len()));
    }
    if !wasm.starts_with(b"\0asm") {
        return Err("it is not a binary WebAssembly module".to_owned());
    }
    let mut config = Config::default();
    config.consume_fuel(true).compilation_mode(CompilationMode::Eager).ignore_custom_sections(true);
    Module::new(&Engine::new(&config), wasm).map_err(|error| explain(&error))
}

fn instantiate(
    store: &mut Store<Host>,
    module: &Module,
) -> std::result::Result<TypedFunc<(), i32>, Error> {
    let mut linker = Linker::new(store.engine());
    host::link(linker.allow_shadowing(true))?;
    for import in module.imports().filter(|it| it.module() != host::MODULE) {
        let (from, name) = (import.module(), import.name());
        let is_linked = match (from, import.ty().func()) {
            (wasi::MODULE, Some(signature)) => wasi::link(&mut linker, name, signature)?,
            (assemblyscript::MODULE, Some(_)) => assemblyscript::link(&mut linker, name)?,
            _ => false,
        };
        if !is_linked {
            return Err(Error::new(format!("it imports {from}.{name}, which is not available")));
        }
    }
    store.set_fuel(FUEL_MAX)?;
    let instance = linker.instantiate_and_start(&mut *store, module)?;
    if instance.get_memory(&*store, "memory").is_none() {
        return Err(Error::new("it exports no memory named \"memory\""));
    }
    let entry = instance.get_typed_func(&*store, ENTRY);
    let entry =
        entry.map_err(|_| Error::new(format!("it exports no function {ENTRY}() -> i32")))?;
    // Earlier releases never called `_start`, so in a module without WASI it may be a stub that traps.
    if let Some(initializer) = instance.get_func(&*store, INITIALIZER) {
        initializer.typed::<(), ()>(&*store)?.call(&mut *store, ())?;
    } else if let Ok(start) = instance.get_typed_func::<(), ()>(&*store, START)
        && let Err(error) = start.call(&mut *store, ())
        && error.i32_exit_status() != Some(0)
        && module.imports().any(|it| it.module() != host::MODULE)
    {
        return Err(error);
    }
    Ok(entry)
}

fn explain(error: &Error) -> String {
    let text = one_line(error.to_string().as_bytes());
    if error.as_trap_code() == Some(TrapCode::OutOfFuel) {
        format!("it ran out of fuel ({FUEL_MAX} units)")
    } else if error.as_trap_code() == Some(TrapCode::GrowthOperationLimited)
        || text.contains("limiter")
    {
        format!(
            "it needs more than {MEMORY_BYTES_MAX} bytes of memory or {TABLE_ELEMENTS_MAX} table elements"
        )
    } else if let Some(status) = error.i32_exit_status() {
        format!("it exited with status {status}")
    } else if let Some((import, _)) = text.split_once("expected FuncType") {
        format!("{}: see the signatures in the manual", import.trim_end_matches([' ', ':', '.']))
    } else {
        text
    }
}
