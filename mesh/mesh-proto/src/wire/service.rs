//! The service state that a node advertises: whether it accepts clients, and how many it has.

use serde::{Deserialize, Serialize};

/// Whether a node takes clients, and how many it has: what others go by when they send it some, or
/// give it their sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Service {
    /// It is being emptied: it takes no clients and no sessions.
    pub draining: bool,
    /// It has as many clients as it takes.
    pub full: bool,
    /// Clients connected to it.
    pub clients: u32,
}

impl Service {
    /// Whether clients may be sent there.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.draining && !self.full
    }

    /// Whether the others go by something else than `told`: by more than a rounded number of
    /// clients.
    #[must_use]
    pub fn is_news(&self, told: &Self) -> bool {
        let near = told.clients / 8 + 8;
        let flags = |service: &Self| (service.draining, service.full);
        flags(self) != flags(told) || self.clients.abs_diff(told.clients) > near
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_clients_more_or_less_are_no_news() {
        let told = Service { clients: 800, ..Service::default() };
        assert!(!Service { clients: 900, ..told }.is_news(&told));
        assert!(Service { clients: 600, ..told }.is_news(&told));
        assert!(Service { draining: true, ..told }.is_news(&told));
    }
}
