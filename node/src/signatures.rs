//! Reads the certificates of `[signatures]`, and runs the threads that verify V2X messages.

use std::fs::File;
use std::io::{self, Read as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use verge_broker_core::shared::NodeShared;
use verge_config::v2x::SignaturesSection;
use verge_model::UnixMillis;
use verge_runtime::clock::{rfc3339, wall};
use verge_signatures::{Trust, TrustError, Verifier};

use crate::alarm::Alarm;
use crate::mailbox::shard::Mailboxes;

/// Most bytes that are read of a certificate's file.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Why a certificate is not used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("signatures.{0} = {1:?}: {2}")]
    Read(&'static str, PathBuf, io::Error),
    #[error("signatures.{0} = {1:?}: {2}")]
    Trust(&'static str, PathBuf, TrustError),
}

pub(crate) fn load(section: &SignaturesSection) -> Result<Trust, CertificateError> {
    let mut trust = Trust::default();
    let roots = section.roots.iter().map(|it| ("roots", it));
    for (key, path) in roots.chain(section.authorities.iter().map(|it| ("authorities", it))) {
        let bytes = read(path).map_err(|cause| CertificateError::Read(key, path.clone(), cause))?;
        let added =
            if key == "roots" { trust.add_root(&bytes) } else { trust.add_authority(&bytes) };
        added.map_err(|cause| CertificateError::Trust(key, path.clone(), cause))?;
    }
    Ok(trust)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
}

/// Starts the threads, if any topic is verified. They end when `shared` is dropped.
pub(crate) fn serve(
    section: &SignaturesSection,
    trust: Trust,
    shared: &NodeShared,
    mailboxes: &Mailboxes,
    alarm: &Alarm,
) -> io::Result<()> {
    if !section.is_on() {
        return Ok(());
    }
    for (id, end) in trust.expiries() {
        let (id, until) = (hex::encode(id), rfc3339(UnixMillis(end)));
        match end <= wall().0 {
            true => tracing::warn!(id, until, "a V2X authority has expired"),
            false => tracing::info!(id, until, "V2X authority trusted"),
        }
    }
    let cache_max = NonZeroUsize::new(section.cache_max).unwrap_or(NonZeroUsize::MIN);
    let verifier =
        Verifier::new(trust, section.age_max.0.0, section.repeated_age_max.0.0, cache_max);
    let (queue, jobs) = mpsc::sync_channel(section.queue_max);
    shared.extensions.v2x.signed.connect(queue);
    let common = Arc::new((verifier, Mutex::new(jobs), Arc::clone(&mailboxes.shards)));
    for index in 0..section.threads {
        let (common, alarm) = (Arc::clone(&common), alarm.clone());
        std::thread::Builder::new().name(format!("signatures-{index}")).spawn(move || {
            let ((verifier, jobs, shards), _alarm) = (&*common, alarm);
            for job in std::iter::from_fn(|| jobs.lock().recv().ok()) {
                job.verdict.get_or_init(|| verifier.verify(&job.payload, wall().0));
                shards[usize::from(job.shard.0)].wake();
            }
        })?;
    }
    Ok(())
}
