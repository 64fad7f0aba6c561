//! The cryptography of [relayed links](verge_mesh_proto::relay_proof): X25519, signatures under the
//! mesh certificates, and HMAC-SHA-256.
//!
//! ```text
//! proof: key share (32) │ length of the signature u16 │ signature │ certificates
//! ```

use std::sync::Arc;

use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::rand::SystemRandom;
use ring::{hkdf, hmac};
use rustls::pki_types::{CertificateDer, UnixTime};
use subtle::ConstantTimeEq as _;
use verge_mesh_proto::relay_proof::{Exchange, LinkKey, ProofError, Proven, Prover, TAG_BYTES};

use crate::IdentitySource;
use crate::revocation::{Holder, Path, Revocation};
use crate::signing::chain_of;

/// Keeps these signatures and keys apart from all others.
const LABEL: &[u8] = b"verge relayed link 1\0";

const SHARE_BYTES: usize = 32;

/// Proves this node's identity on relayed links, and checks the far end's.
pub struct RelayProver {
    identity: IdentitySource,
}

struct Opening {
    identity: IdentitySource,
    secret: EphemeralPrivateKey,
    share: Vec<u8>,
}

struct Key {
    sending: hmac::Key,
    receiving: hmac::Key,
    identity: IdentitySource,
    chain: Arc<Vec<CertificateDer<'static>>>,
    holder: Option<Holder>,
    /// The authorities under which the chain was verified, and its path there.
    checked: Option<(Arc<Revocation>, Path)>,
}

impl RelayProver {
    #[must_use]
    pub fn new(identity: IdentitySource) -> Self {
        Self { identity }
    }
}

impl Prover for RelayProver {
    fn prove(&self, statement: &[u8]) -> Result<(Box<dyn Exchange>, Vec<u8>), ProofError> {
        let prove = || {
            let own = (self.identity)()?;
            let secret = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
            let share = secret.compute_public_key().ok()?.as_ref().to_vec();
            let signature = own.signer().ok()?.sign(&[LABEL, &share, statement].concat()).ok()?;
            let length = u16::try_from(signature.len()).ok()?.to_be_bytes();
            let proof = [&share[..], &length, &signature, &own.certificates()].concat();
            let opening = Opening { identity: Arc::clone(&self.identity), secret, share };
            Some((Box::new(opening) as Box<dyn Exchange>, proof))
        };
        prove().ok_or(ProofError::Own)
    }
}

impl Exchange for Opening {
    fn finish(self: Box<Self>, theirs: Proven<'_>) -> Result<Box<dyn LinkKey>, ProofError> {
        let Self { identity, secret, share: own_share } = *self;
        let (share, signature, certificates) = parts(theirs.proof).ok_or(ProofError::Malformed)?;
        let signed = [LABEL, share, theirs.statement].concat();
        let own = identity().ok_or(ProofError::Own)?;
        let signer = own.signer_of(&signed, (certificates, signature), UnixTime::now());
        match signer.map_err(ProofError::Refused)? {
            signer if signer == *theirs.peer => {}
            signer => return Err(ProofError::Refused(format!("it is signed by {signer}"))),
        }
        let extract = |secret: &[u8]| hkdf::Salt::new(hkdf::HKDF_SHA256, LABEL).extract(secret);
        let secret = agree_ephemeral(secret, &UnparsedPublicKey::new(&X25519, share), extract);
        let secret = secret.map_err(|_| ProofError::Malformed)?;
        let key = |from: &[u8], to: &[u8]| {
            secret
                .expand(&[from, to], hmac::HMAC_SHA256)
                .map(hmac::Key::from)
                .map_err(|_| ProofError::Own)
        };
        let chain: Vec<_> =
            chain_of(certificates).into_iter().map(CertificateDer::into_owned).collect();
        let (sending, receiving) = (key(&own_share, share)?, key(share, &own_share)?);
        Ok(Box::new(Key {
            sending,
            receiving,
            identity,
            holder: chain.first().and_then(Holder::of),
            chain: Arc::new(chain),
            checked: None,
        }))
    }
}

impl LinkKey for Key {
    fn tag(&self, header: &[u8], message: &[u8]) -> [u8; TAG_BYTES] {
        tag(&self.sending, header, message)
    }

    fn verify(&self, header: &[u8], message: &[u8], given: &[u8; TAG_BYTES]) -> bool {
        tag(&self.receiving, header, message).ct_eq(given).into()
    }

    fn is_trusted(&mut self) -> bool {
        let Some(own) = (self.identity)() else { return false };
        let (revocation, now) = (own.revocation(), UnixTime::now());
        // A reload may have replaced the authorities.
        if !self.checked.as_ref().is_some_and(|(known, _)| Arc::ptr_eq(known, revocation)) {
            let path =
                own.check_chain(&self.chain, now).ok().and(revocation.path(&self.chain).ok());
            self.checked = path.map(|path| (Arc::clone(revocation), path));
            revocation.note_relayed(&self.chain);
        }
        let now = now.as_secs().cast_signed();
        let holds = |path: &Path| now <= path.not_after() && revocation.check(path, now).is_ok();
        self.checked.as_ref().is_some_and(|(_, path)| holds(path))
            && !self.holder.as_ref().is_some_and(|it| revocation.is_replaced(it))
    }
}

/// The key share, the signature and the certificates of a proof.
fn parts(proof: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (share, rest) = proof.split_at_checked(SHARE_BYTES)?;
    let (length, rest) = rest.split_first_chunk()?;
    let (signature, certificates) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    Some((share, signature, certificates))
}

fn tag(key: &hmac::Key, header: &[u8], message: &[u8]) -> [u8; TAG_BYTES] {
    let mut context = hmac::Context::with_key(key);
    context.update(header);
    context.update(message);
    *context.sign().as_ref().first_chunk().expect("SHA-256 is longer than a tag")
}
