//! The CPM of protocol version 2. ASN.1 compilers disagree on whether the size of its container list
//! has an extension bit. `asn1c`, which Vanetza uses, writes none.

use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd::ItsPduHeader;
use c_its_parser::standards::cpm_2_1_1::cpm_pdu_descriptions::{
    CollectivePerceptionMessage as Cpm, ConstraintWrappedCpmContainers, CpmPayload,
    ManagementContainer, WrappedCpmContainer, WrappedCpmContainers,
};
use rasn::prelude::*;

use super::leading;
use crate::error::Result;

#[derive(AsnType, Decode)]
#[rasn(automatic_tags)]
struct WithoutBit {
    header: ItsPduHeader,
    payload: Payload,
}

#[derive(AsnType, Decode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
struct Payload {
    management: ManagementContainer,
    #[rasn(size("1..=8"))]
    containers: Vec<WrappedCpmContainer>,
}

/// Takes the better reading: with no empty container, with the fewest bytes left, and with known ids.
pub(super) fn parse(bytes: &[u8]) -> Result<Cpm> {
    let without = leading(bytes).map(|(WithoutBit { header, payload }, rest)| {
        let containers = ConstraintWrappedCpmContainers(WrappedCpmContainers(payload.containers));
        (Cpm::new(header, CpmPayload::new(payload.management, containers)), rest)
    });
    let best = match (leading(bytes), without) {
        (Ok(with), Ok(without)) => std::cmp::min_by_key(with, without, flaws),
        (with, without) => without.or(with)?,
    };
    Ok(best.0)
}

fn flaws((cpm, rest): &(Cpm, &[u8])) -> (bool, usize, bool) {
    /// The last id that ETSI TS 103 324 assigns.
    const PERCEIVED_OBJECTS: u8 = 5;
    let all = || cpm.payload.cpm_containers.0.0.iter();
    (
        all().any(|it| it.container_data.as_bytes().is_empty()),
        rest.len(),
        all().any(|it| it.container_id.0 > PERCEIVED_OBJECTS),
    )
}
