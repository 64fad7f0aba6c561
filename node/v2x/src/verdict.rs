//! The result of verifying a message's signature.

/// The `HashedId8` of a certificate.
pub type Signer = [u8; 8];

/// The signer of a message whose signature is valid.
pub type Verdict = Result<Signer, Unverified>;

/// Why a message has no valid signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unverified {
    /// It is no signed data of IEEE 1609.2.
    Unsigned,
    /// Its encoding is invalid, or has a part that ETSI TS 103 097 does not allow.
    Malformed,
    /// It names its certificate by a digest that is not in the cache.
    UnknownSigner,
    /// No configured authority has issued its certificate.
    Untrusted,
    /// A certificate of its chain is not valid at its time.
    Expired,
    /// Its certificate does not allow its type, cause or position.
    NotPermitted,
    /// Its generation time is too far from the present, or its expiry time has passed.
    Stale,
    /// Its signature does not match.
    BadSignature,
    /// Too many messages wait for verification.
    Overloaded,
}

impl Unverified {
    /// Every cause, in the order of their numbers.
    pub const ALL: &[Self] = &[
        Self::Unsigned,
        Self::Malformed,
        Self::UnknownSigner,
        Self::Untrusted,
        Self::Expired,
        Self::NotPermitted,
        Self::Stale,
        Self::BadSignature,
        Self::Overloaded,
    ];

    /// Its name in rules and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unsigned => "unsigned",
            Self::Malformed => "malformed",
            Self::UnknownSigner => "unknown_signer",
            Self::Untrusted => "untrusted",
            Self::Expired => "expired",
            Self::NotPermitted => "not_permitted",
            Self::Stale => "stale",
            Self::BadSignature => "bad_signature",
            Self::Overloaded => "overloaded",
        }
    }
}
