//! The IVIM of protocol version 2. It repeats the size of `connectedDenms`, because `rasn` drops the
//! constraints of an extension's type.

use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd as cdd;
use c_its_parser::standards::ivim_2_2_1::ivi;
use rasn::prelude::*;

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Ivim {
    pub(super) header: cdd::ItsPduHeader,
    pub(super) ivi: Structure,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
pub(super) struct Structure {
    pub(super) mandatory: Management,
    pub(super) optional: Option<ivi::IviContainers>,
}

#[derive(AsnType, Decode, Encode)]
#[rasn(automatic_tags)]
#[non_exhaustive]
pub(super) struct Management {
    #[rasn(identifier = "serviceProviderId")]
    pub(super) service_provider_id: cdd::Provider,
    #[rasn(identifier = "iviIdentificationNumber")]
    pub(super) ivi_identification_number: ivi::IviIdentificationNumber,
    #[rasn(identifier = "timeStamp")]
    pub(super) time_stamp: Option<cdd::TimestampIts>,
    #[rasn(identifier = "validFrom")]
    pub(super) valid_from: Option<cdd::TimestampIts>,
    #[rasn(identifier = "validTo")]
    pub(super) valid_to: Option<cdd::TimestampIts>,
    #[rasn(identifier = "connectedIviStructures")]
    connected_ivi_structures: Option<ivi::IviIdentificationNumbers>,
    #[rasn(identifier = "iviStatus")]
    pub(super) ivi_status: ivi::IviStatus,
    #[rasn(extension_addition, size("1..=8", extensible), identifier = "connectedDenms")]
    connected_denms: Option<Vec<cdd::ActionId>>,
}
