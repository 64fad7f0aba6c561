//! Warns of certificates that have expired, are not yet valid, or expire soon.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{Setting, printable};
use crate::clock;

/// Days before its expiry from which a certificate is warned of. ACME clients renew with 30 days
/// left, so a working renewal causes no warning.
pub const WARN_DAYS: i64 = 21;

/// How often the warnings are repeated.
pub const WARN_PERIOD: Duration = Duration::from_secs(3_600);

/// Most certificates of one file that are watched: those that expire first.
pub const WATCHED_PER_FILE_MAX: usize = 32;

const DAY_SECS: i64 = 86_400;

/// Gives the certificates that are in use at the moment.
pub type ExpirySource = Arc<dyn Fn() -> Vec<Expiry> + Send + Sync>;

/// The validity of a configured certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// The configuration key that names the file.
    pub setting: &'static str,
    /// The file; empty for a certificate that has none.
    pub file: PathBuf,
    /// The subject's distinguished name.
    pub subject: String,
    /// The serial number in hexadecimal.
    pub serial: String,
    /// End of validity, seconds since 1970.
    pub not_after: i64,
    /// Start of validity, seconds since 1970.
    pub not_before: i64,
}

impl Expiry {
    /// The validity of a file's certificates, the earliest expiry first.
    pub(crate) fn of(file: Setting<'_>, certs: &[CertificateDer<'_>]) -> Vec<Self> {
        let mut all = Vec::new();
        for cert in certs {
            let Ok((_, cert)) = x509_parser::parse_x509_certificate(cert) else { continue };
            all.push(Self {
                setting: file.name,
                file: file.path.to_owned(),
                subject: printable(&cert.subject().to_string()),
                serial: printable(&cert.raw_serial_as_string()),
                not_after: cert.validity().not_after.timestamp(),
                not_before: cert.validity().not_before.timestamp(),
            });
        }
        all.sort_by(|one, other| (one.not_after, one).cmp(&(other.not_after, other)));
        all.dedup();
        all.truncate(WATCHED_PER_FILE_MAX);
        all
    }

    /// What is wrong with the certificate at a time in seconds since 1970, such as
    /// "has expired (not after 2026-01-31T12:00:00Z)".
    #[must_use]
    pub fn problem(&self, now: i64) -> Option<String> {
        let left = self.not_after.saturating_sub(now);
        if left < 0 {
            Some(format!("has expired (not after {})", date(self.not_after)))
        } else if now < self.not_before {
            let start = date(self.not_before);
            Some(format!("is not yet valid (not before {start}); check the system clock"))
        } else if left < WARN_DAYS * DAY_SECS {
            Some(format!("expires soon (not after {})", date(self.not_after)))
        } else {
            None
        }
    }

    /// Whether the certificate is valid at a time in seconds since 1970.
    pub(crate) fn is_valid_at(&self, now: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }
}

/// Logs one warning for each certificate that has a [problem](Expiry::problem) now.
pub fn warn(expiries: &[Expiry]) {
    let now = clock::now().unix_timestamp();
    for expiry in expiries {
        if let Some(problem) = expiry.problem(now) {
            tracing::warn!(
                setting = expiry.setting,
                file = %expiry.file.display(),
                subject = expiry.subject.as_str(),
                "certificate {problem}"
            );
        }
    }
}

/// Calls [`warn()`] at once and then every [`WARN_PERIOD`]. It never returns.
pub async fn watch(source: ExpirySource) {
    loop {
        warn(&source());
        tokio::time::sleep(WARN_PERIOD).await;
    }
}

fn date(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| seconds.to_string())
}
