//! Reads the certificates of `[signatures]`, and runs the threads that verify V2X messages.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use verge_broker_core::shared::NodeShared;
use verge_config::v2x::SignaturesSection;
use verge_mesh::pem::expiry::{self, Expiry};
use verge_runtime::clock::wall;
use verge_signatures::{Trust, TrustError, Verifier};

use crate::alarm::Alarm;
use crate::mailbox::shard::Mailboxes;

/// Most bytes that are read of a certificate's file.
const FILE_BYTES_MAX: u64 = 64 << 10;

const ROOTS: &str = "signatures.roots";
const AUTHORITIES: &str = "signatures.authorities";

/// Why a certificate is not used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("{0} = {1:?}: {2}")]
    Read(&'static str, PathBuf, io::Error),
    #[error("{0} = {1:?}: {2}")]
    Trust(&'static str, PathBuf, TrustError),
}

/// The certificates of the section, as they were read.
#[derive(Default)]
pub(crate) struct TrustList {
    trust: Trust,
    pub(crate) expiries: Vec<Expiry>,
}

/// The verifier of a running node.
pub(crate) struct Signatures {
    verifier: Arc<Verifier>,
    pub(crate) expiries: Vec<Expiry>,
}

impl Signatures {
    pub(crate) fn replace(&mut self, list: TrustList) {
        self.verifier.set_trust(list.trust);
        self.expiries = list.expiries;
        expiry::warn(&self.expiries);
    }
}

pub(crate) fn load(section: &SignaturesSection) -> Result<TrustList, CertificateError> {
    let (mut list, mut known) = (TrustList::default(), BTreeSet::new());
    let roots = section.roots.iter().map(|it| (ROOTS, it));
    for (key, path) in roots.chain(section.authorities.iter().map(|it| (AUTHORITIES, it))) {
        let bytes = read(path).map_err(|cause| CertificateError::Read(key, path.clone(), cause))?;
        let trust = &mut list.trust;
        let added = if key == ROOTS { trust.add_root(&bytes) } else { trust.add_authority(&bytes) };
        added.map_err(|cause| CertificateError::Trust(key, path.clone(), cause))?;
        let new = trust.expiries().filter(|(id, _)| known.insert(*id));
        list.expiries.extend(new.map(|(id, end)| Expiry {
            setting: key,
            file: path.clone(),
            subject: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            serial: hex::encode(id),
            not_after: (end / 1_000).cast_signed(),
            not_before: 0,
        }));
    }
    Ok(list)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
}

/// Starts the threads, if any topic is verified. They end when `shared` is dropped.
pub(crate) fn serve(
    section: &SignaturesSection,
    TrustList { trust, expiries }: TrustList,
    shared: &NodeShared,
    mailboxes: &Mailboxes,
    alarm: &Alarm,
) -> io::Result<Option<Signatures>> {
    if !section.is_on() {
        return Ok(None);
    }
    for Expiry { file, serial: id, .. } in &expiries {
        tracing::info!(id, file = %file.display(), "V2X authority trusted");
    }
    let cache_max = NonZeroUsize::new(section.cache_max).unwrap_or(NonZeroUsize::MIN);
    let verifier = Arc::new(Verifier::new(
        trust,
        section.age_max.0.0,
        section.repeated_age_max.0.0,
        cache_max,
    ));
    let (queue, jobs) = mpsc::sync_channel(section.queue_max);
    shared.extensions.v2x.signed.connect(queue);
    let common = Arc::new((Arc::clone(&verifier), Mutex::new(jobs), Arc::clone(&mailboxes.shards)));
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
    Ok(Some(Signatures { verifier, expiries }))
}
