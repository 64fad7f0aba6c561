//! What a certificate may sign, and what it may issue.

use crate::oer::Reader;

/// The application ids of ETSI TS 102 965.
pub(crate) const DENM: u64 = 37;
pub(crate) const MAPEM: u64 = 138;
pub(crate) const IVIM: u64 = 139;

/// The causes of a DENM in the order of their bits, behind the version (ETSI EN 302 637-3, 6.2.2.2).
const CAUSES: [u8; 24] =
    [1, 2, 3, 6, 9, 10, 11, 12, 14, 15, 17, 18, 19, 26, 27, 91, 92, 93, 94, 95, 96, 97, 98, 99];

/// The application that sends a message, by the id in the message's header.
pub(crate) fn application_of(message: &[u8]) -> Option<u64> {
    Some(match message.get(1)? {
        1 => DENM,
        2 => 36,
        4 => 137,
        5 => MAPEM,
        6 => IVIM,
        // SREM, SSEM, CPM, VAM and BSM.
        9 => 140,
        10 => 637,
        14 => 639,
        16 => 638,
        20 if message[0] == 0 => 32,
        _ => return None,
    })
}

/// An application, with its service-specific permissions.
#[derive(Debug)]
pub(crate) struct Permission {
    pub(crate) application: u64,
    specific: Vec<u8>,
}

impl Permission {
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let ([has_specific], application) = (reader.preamble()?, reader.integer()?);
        let specific = reader.optional(has_specific, |it| match it.choice()? {
            0 => it.sized(),
            1 => Reader(it.sized()?).sized(),
            _ => None,
        })?;
        Some(Self { application, specific: specific.unwrap_or_default().into() })
    }

    /// Version 0 is for tests, and has no bits.
    pub(crate) fn limits_causes(&self) -> bool {
        self.application == DENM
            && !matches!(self.specific[..], [] | [0, ..] | [_, 0xff, 0xff, 0xff, ..])
    }

    /// The only service provider whose IVIMs it may sign (ETSI TS 103 301, 7.4.3.2).
    pub(crate) fn provider(&self) -> Option<u32> {
        match self.specific[..] {
            [1..=u8::MAX, high, middle, low, ..] if self.application == IVIM => {
                Some(u32::from_be_bytes([0, high, middle, low]))
            }
            _ => None,
        }
    }

    pub(crate) fn allows_cause(&self, cause: u8) -> bool {
        let is_set = |place: usize| {
            self.specific.get(1 + place / 8).is_some_and(|bits| bits << (place % 8) >= 0x80)
        };
        !self.limits_causes() || CAUSES.iter().position(|it| *it == cause).is_none_or(is_set)
    }
}

/// Permissions that an authority may give.
#[derive(Debug, Clone)]
pub(crate) enum Grant {
    Everything,
    Application(u64),
    OneOf(u64, Vec<Vec<u8>>),
    /// The bits of the mask must be as in the value.
    Bitmap {
        application: u64,
        value: Vec<u8>,
        mask: Vec<u8>,
    },
}

impl Grant {
    /// Reads `SequenceOfPsidGroupPermissions`.
    pub(crate) fn read_all(reader: &mut Reader<'_>) -> Option<Vec<Self>> {
        const ENROLMENT_ONLY: u8 = 0x40;
        let groups = reader.list(|reader| {
            let [has_length, has_range, has_type] = reader.preamble()?;
            let grants = match reader.choice()? {
                0 => reader.list(Self::read)?,
                1 => vec![Self::Everything],
                _ => return None,
            };
            // The length of a chain needs no limit, because the operator names each authority.
            reader.optional(has_length, Reader::sized)?;
            reader.optional(has_range, Reader::sized)?;
            let holders = reader.optional(has_type, Reader::byte)?;
            Some(if holders == Some(ENROLMENT_ONLY) { Vec::new() } else { grants })
        });
        groups.map(|all| all.concat())
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let ([has_range], application) = (reader.preamble()?, reader.integer()?);
        Some(match reader.optional(has_range, Reader::choice)? {
            None | Some(1) => Self::Application(application),
            Some(0) => Self::OneOf(application, reader.list(|it| it.sized().map(Vec::from))?),
            Some(2) => {
                let mut range = Reader(reader.sized()?);
                Self::Bitmap {
                    application,
                    value: range.sized()?.into(),
                    mask: range.sized()?.into(),
                }
            }
            Some(_) => return None,
        })
    }

    pub(crate) fn covers(&self, Permission { application: asked, specific }: &Permission) -> bool {
        match self {
            Self::Everything => true,
            Self::Application(application) => application == asked,
            Self::OneOf(application, all) => application == asked && all.contains(specific),
            Self::Bitmap { application, value, mask } => {
                let fits = |(place, (value, mask)): (usize, (&u8, &u8))| {
                    specific.get(place).map_or(*mask, |bits| (bits ^ value) & mask) == 0
                };
                application == asked && value.iter().zip(mask).enumerate().all(fits)
            }
        }
    }
}
