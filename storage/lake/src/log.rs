//! Sets the log levels of the table libraries.

use tracing_subscriber::filter::LevelFilter;

/// They tell every read of a table's log at INFO, several lines a commit.
const TALKATIVE: [&str; 4] =
    ["buoyant_kernel", "buoyant_kernel_engine", "deltalake_core", "datafusion"];

/// The level of the configuration, with those libraries at WARN unless it asks for more of
/// everything or names them itself. A level that is none stays as it is.
#[must_use]
pub fn with_quiet_libraries(level: &str) -> String {
    let detailed = match level.parse::<LevelFilter>() {
        Ok(level) => level > LevelFilter::INFO,
        Err(_) if level.contains([',', '=']) => false,
        Err(_) => true,
    };
    if detailed {
        return level.to_owned();
    }
    let quiet = TALKATIVE.iter().filter(|name| !level.contains(*name));
    quiet.fold(level.to_owned(), |level, name| format!("{level},{name}=warn"))
}

/// Keeps one harmless panic message of a library off standard error.
///
/// When the upload of a data file fails, the Delta library aborts it although `object_store` panics in
/// that state, and catches the panic. It then returns the upload's error, which is logged.
pub fn quiet_caught_panics() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let is_of_store = panic.location().is_some_and(|at| at.file().contains("object_store"));
        if !(is_of_store && panic.payload_as_str() == Some("Already shut down")) {
            report(panic);
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_quiet_unless_asked_for() {
        let quiet = with_quiet_libraries("info");
        assert!(quiet.starts_with("info,buoyant_kernel=warn,"), "{quiet}");
        assert_eq!(with_quiet_libraries("debug"), "debug");
        assert_eq!(with_quiet_libraries("loud"), "loud");
        let named = with_quiet_libraries("info,deltalake_core=debug");
        assert!(!named.contains("deltalake_core=warn") && named.contains("datafusion=warn"));
    }
}
