//! One instance of a module, with its limits of fuel and memory.

use std::sync::Arc;

use wasmi::{
    CompilationMode, Config, Engine, Error, Linker, Module, Store, StoreLimitsBuilder, TrapCode,
    TypedFunc,
};

use crate::Result;
use crate::function::{Call, Function};
use crate::host::{self, Host, one_line};
use crate::runner::Report;
use crate::state::State;

/// Largest module.
pub const MODULE_BYTES_MAX: usize = 1 << 20;

const MEMORY_BYTES_MAX: usize = 8 << 20;
const TABLE_ELEMENTS_MAX: usize = 10_000;

/// The fuel of one call, and of initialisation: about one unit for an instruction.
const FUEL_MAX: u64 = 10_000_000;

const ENTRY: &str = "verge_call";
const INITIALIZER: &str = "_initialize";

pub(crate) struct Sandbox {
    store: Store<Host>,
    entry: TypedFunc<(), i32>,
}

impl Sandbox {
    /// Compiles, links and initialises a module. What it publishes or stores meanwhile is dropped.
    pub(crate) fn new(
        function: &Arc<Function>,
        wasm: &[u8],
        node: &Arc<str>,
        now: u64,
    ) -> Result<Self> {
        let (engine, module) = compile(wasm)?;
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
            state: State::default(),
            call: Call::default(),
            now,
            report: Report::default(),
            output_bytes: 0,
        };
        let mut store = Store::new(&engine, host);
        store.limiter(|host| &mut host.limits);
        let entry = instantiate(&mut store, &module).map_err(|error| explain(&error))?;
        Ok(Self { store, entry })
    }

    /// Runs one call. Returns its report, and whether the instance can be used again.
    pub(crate) fn call(&mut self, call: Call, state: &mut State, now: u64) -> (Report, bool) {
        let host = self.store.data_mut();
        (host.call, host.now, host.report, host.output_bytes) = (call, now, Report::default(), 0);
        host.state = std::mem::take(state);
        let outcome =
            self.store.set_fuel(FUEL_MAX).and_then(|()| self.entry.call(&mut self.store, ()));
        let fuel = FUEL_MAX - self.store.get_fuel().unwrap_or(0);
        let host = self.store.data_mut();
        *state = std::mem::take(&mut host.state);
        let error = match &outcome {
            Ok(0) => None,
            Ok(code) => Some(format!("it returned {code}")),
            Err(error) => Some(explain(error)),
        };
        let callers = std::mem::take(&mut host.call).callers;
        (Report { error, fuel, callers, ..std::mem::take(&mut host.report) }, outcome.is_ok())
    }
}

/// Each module has an engine of its own, because an engine never frees compiled code.
fn compile(wasm: &[u8]) -> Result<(Engine, Module)> {
    if wasm.len() > MODULE_BYTES_MAX {
        return Err(format!("it has {} bytes, and the limit is {MODULE_BYTES_MAX}", wasm.len()));
    }
    if !wasm.starts_with(b"\0asm") {
        return Err("it is not a binary WebAssembly module".to_owned());
    }
    let mut config = Config::default();
    config.consume_fuel(true).compilation_mode(CompilationMode::Eager).ignore_custom_sections(true);
    let engine = Engine::new(&config);
    let module = Module::new(&engine, wasm).map_err(|error| explain(&error))?;
    if let Some(import) = module.imports().find(|it| it.module() != host::MODULE) {
        let name = one_line(format!("{}.{}", import.module(), import.name()).as_bytes());
        return Err(format!("it imports {name}, and only {} is available", host::MODULE));
    }
    Ok((engine, module))
}

fn instantiate(
    store: &mut Store<Host>,
    module: &Module,
) -> std::result::Result<TypedFunc<(), i32>, Error> {
    let mut linker = Linker::new(store.engine());
    host::link(&mut linker)?;
    store.set_fuel(FUEL_MAX)?;
    let instance = linker.instantiate_and_start(&mut *store, module)?;
    if instance.get_memory(&*store, "memory").is_none() {
        return Err(Error::new("it exports no memory named \"memory\""));
    }
    if let Some(initializer) = instance.get_func(&*store, INITIALIZER) {
        initializer.typed::<(), ()>(&*store)?.call(&mut *store, ())?;
    }
    let entry = instance.get_typed_func(&*store, ENTRY);
    entry.map_err(|_| Error::new(format!("it exports no function {ENTRY}() -> i32")))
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
    } else if let Some((import, _)) = text.split_once("expected FuncType") {
        format!("{}: see the signatures in the manual", import.trim_end_matches([' ', ':', '.']))
    } else {
        text
    }
}
