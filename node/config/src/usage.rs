//! `[usage]`

use std::time::Duration;

use crate::ConfigError;
use crate::check::wrong;
use crate::keys::section;
use crate::text::{Span, Text};

section! {
    /// `[usage]`
    UsageSection {
        /// interval of $events/usage, and starts the counting; if not set, 60s once a rule selects it
        interval: Option<Text<Span>> => reloaded,
    }
}

impl UsageSection {
    /// How often usage is reported. If that is not set, it is counted only for a rule that selects it.
    #[must_use]
    pub fn interval(&self) -> Option<Duration> {
        self.interval.map(|Text(Span(time))| time)
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let is_valid =
            |time: Duration| (1..=86_400).contains(&time.as_secs()) && time.subsec_nanos() == 0;
        match self.interval {
            Some(Text(span @ Span(time))) if !is_valid(time) => {
                wrong(format!("usage.interval = {span}: whole seconds, from 1s to 24h"))
            }
            Some(_) | None => Ok(()),
        }
    }
}
