//! Logging to standard error, formatted for people or for log collectors.

pub mod otlp;
pub mod recent;
mod repeats;

use std::sync::OnceLock;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, registry, reload};
use verge_config::sections::{LogFormat, LogSection};

use self::repeats::Repeats;

/// Overrides the level of the configuration.
pub const LOG_VARIABLE: &str = "VERGE_LOG";

/// Warns of each QUIC address token that is older than the first it saw, as hundreds are after a restart. Such a
/// peer only proves its address again.
const TOKEN_LOG: &str = "quinn_proto::bloom_token_log";

/// Replaces the filter of the process's log.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// A checked log level.
#[derive(Debug)]
pub struct Level(Targets);

impl Level {
    /// The level of the environment, or else of the configuration.
    ///
    /// # Errors
    /// It is not one.
    pub fn of(section: &LogSection) -> Result<Self, verge_config::ConfigError> {
        let (place, level) = match std::env::var(LOG_VARIABLE) {
            Ok(level) if !level.is_empty() => (LOG_VARIABLE, level),
            Ok(_) | Err(_) => ("log.level", section.level.clone()),
        };
        let filter = filter(&level)
            .map_err(|error| {
                format!(
                    "{place} = \"{level}\": {error}: write error, warn, info, debug or trace, or \
             directives such as info,verge=debug"
                )
            })
            .map_err(verge_config::ConfigError::Conflict)?;
        Ok(Self(filter))
    }

    /// Puts it into effect.
    pub fn apply(self) {
        // A process that embeds a node has a log of its own.
        let _ = FILTER.get().map(|filter| filter.reload(self.0));
    }
}

/// Starts the log. Standard output is left to answers and the `ready` line.
///
/// # Errors
/// The level is not one, in one line.
pub fn init(section: &LogSection) -> Result<(), String> {
    let (filter, handle) = reload::Layer::new(Level::of(section).map_err(|it| it.to_string())?.0);
    FILTER.get_or_init(|| handle);
    let lines = fmt::layer().with_writer(|| recent::Tee);
    let log = registry().with(filter).with(Repeats::default());
    // A second start in one process keeps the first log.
    let _ = match section.format {
        LogFormat::Text => log.with(lines.with_ansi(false)).try_init(),
        LogFormat::Json => log.with(lines.json().flatten_event(true)).try_init(),
    };
    Ok(())
}

/// Levels by module. `EnvFilter` could tell spans apart as well, and would bring an engine for regular
/// expressions along, one and a half megabytes of program.
fn filter(level: &str) -> Result<Targets, String> {
    // A misspelt level alone would be taken for the name of a module.
    let alone = !level.contains([',', '=']);
    if level.is_empty() || (alone && level.parse::<LevelFilter>().is_err()) {
        return Err("not a level".to_owned());
    }
    let targets: Targets = level.parse().map_err(|error| format!("{error}"))?;
    let rest = targets.default_level().unwrap_or(LevelFilter::INFO);
    let targets = targets.with_default(rest);
    let is_wanted = targets.would_enable(TOKEN_LOG, &tracing::Level::DEBUG);
    Ok(if is_wanted { targets } else { targets.with_target(TOKEN_LOG, LevelFilter::OFF) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_directives_are_told_from_nonsense() {
        for level in ["info", "TRACE", "off", "info,verge=debug", "verge_mesh=trace"] {
            assert!(filter(level).is_ok(), "{level}");
        }
        for level in ["loud", "", "verge=loud"] {
            assert!(filter(level).is_err(), "{level}");
        }
    }

    #[test]
    fn modules_without_a_level_of_their_own_have_the_one_that_stands_alone_or_info() {
        use tracing::Level;
        for (text, module, level, logged) in [
            ("verge_mesh=trace", "verge_mesh::links", Level::TRACE, true),
            ("verge_mesh=trace", "verge::app", Level::INFO, true),
            ("verge_mesh=trace", "verge::app", Level::DEBUG, false),
            ("warn,verge=debug", "verge::app", Level::DEBUG, true),
            ("warn,verge=debug", "quinn", Level::INFO, false),
            ("info", TOKEN_LOG, Level::WARN, false),
            ("info,quinn_proto=debug", TOKEN_LOG, Level::WARN, true),
        ] {
            assert_eq!(
                filter(text).unwrap().would_enable(module, &level),
                logged,
                "{text} {module}"
            );
        }
    }
}
