//! Decodes UPER with the codecs of `c-its-parser`, bare or behind the headers of ITS-G5.

use std::cell::Cell;
use std::panic::{UnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

use c_its_parser::de::decode_gn_btp_headers;
use c_its_parser::pcap::{remove_pcap_headers, remove_wlan_headers};
use c_its_parser::standards::cam_1_4_1::cam_pdu_descriptions::{CAM, HighFrequencyContainer};
use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd::ReferencePosition;
use c_its_parser::standards::cpm_1::cpm_pdu_descriptions::{CPM, StationDataContainer};
use c_its_parser::standards::cpm_2_1_1::cpm_pdu_descriptions::CollectivePerceptionMessage;
use c_its_parser::standards::denm_2_2_1::denm_pdu_description::{self as denm, DENM};
use c_its_parser::standards::ivim_2_2_1::ivi::IviContainer;
use c_its_parser::standards::ivim_2_2_1::ivim_pdu_descriptions::IVIM;
use c_its_parser::standards::mapem_2_2_1::mapem_pdu_descriptions::MAPEM;
use c_its_parser::standards::spatem_2_2_1::spatem_pdu_descriptions::SPATEM;
use verge_model::LatLon;

use crate::Result;
use crate::summary::{self, ITS_EPOCH_MS, Kind, Summary, Termination, Warning};

/// Most characters of a codec's error that are kept.
const ERROR_CHARS_MAX: usize = 160;

/// The two standards of the CPM are told apart by the protocol version.
enum Message {
    Cam(Box<CAM>),
    Denm(Box<DENM>),
    CpmV1(Box<CPM>),
    CpmV2(Box<CollectivePerceptionMessage>),
    Spatem(Box<SPATEM>),
    Mapem(Box<MAPEM>),
    Ivim(Box<IVIM>),
}

pub(crate) fn summarize(payload: &[u8], now: u64) -> Result<Summary> {
    guarded(|| {
        Ok(match decode(payload)? {
            Message::Cam(message) => of_cam(&message, now),
            Message::Denm(message) => of_denm(&message),
            Message::CpmV1(message) => of_cpm_v1(&message, now),
            Message::CpmV2(message) => of_cpm_v2(&message),
            Message::Spatem(message) => {
                Summary::new(Kind::Spatem, Some(message.header.station_id.0))
            }
            Message::Mapem(message) => of_mapem(&message),
            Message::Ivim(message) => of_ivim(&message),
        })
    })
}

pub(crate) fn to_json(payload: &[u8]) -> Result<String> {
    fn jer(message: &impl rasn::Encode) -> Result<String> {
        rasn::jer::encode(message).map_err(|error| error.kind.to_string())
    }
    guarded(|| match decode(payload)? {
        Message::Cam(message) => jer(&*message),
        Message::Denm(message) => jer(&*message),
        Message::CpmV1(message) => jer(&*message),
        Message::CpmV2(message) => jer(&*message),
        Message::Spatem(message) => jer(&*message),
        Message::Mapem(message) => jer(&*message),
        Message::Ivim(message) => jer(&*message),
    })
}

/// Turns a panic of the codecs into an error. Truncated frames cause some, and any client can send
/// those, so they are not printed either.
fn guarded<T>(work: impl FnOnce() -> Result<T> + UnwindSafe) -> Result<T> {
    thread_local!(static IS_DECODING: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |panic| {
            if !IS_DECODING.get() {
                usual(panic);
            }
        }));
    });
    IS_DECODING.set(true);
    let outcome = catch_unwind(work).unwrap_or_else(|_| Err("the decoder failed".to_owned()));
    IS_DECODING.set(false);
    outcome.map_err(|cause| {
        let line = cause.lines().next().unwrap_or_default();
        format!("not an ETSI message: {}", line.chars().take(ERROR_CHARS_MAX).collect::<String>())
    })
}

fn decode(payload: &[u8]) -> Result<Message> {
    fn uper<T: rasn::Decode>(bytes: &[u8]) -> Result<Box<T>> {
        rasn::uper::decode(bytes).map(Box::new).map_err(|error| error.kind.to_string())
    }
    let bytes = without_headers(payload)?;
    let [version, id, ..] = *bytes else { return Err("it is too short".to_owned()) };
    match Kind::ALL.into_iter().find(|kind| *kind as u8 == id) {
        Some(Kind::Cam) => uper(bytes).map(Message::Cam),
        Some(Kind::Denm) => uper(bytes).map(Message::Denm),
        Some(Kind::Cpm) if version == 1 => uper(bytes).map(Message::CpmV1),
        Some(Kind::Cpm) => uper(bytes).map(Message::CpmV2),
        Some(Kind::Spatem) => uper(bytes).map(Message::Spatem),
        Some(Kind::Mapem) => uper(bytes).map(Message::Mapem),
        Some(Kind::Ivim) => uper(bytes).map(Message::Ivim),
        None => Err(format!("message id {id} is not supported")),
    }
}

/// The first two bytes tell which headers precede the message.
fn without_headers(payload: &[u8]) -> Result<&[u8]> {
    let packet = match *payload {
        // Version 0 of GeoNetworking has a reserved byte where a message has its id.
        [1..=3, 1..=255, ..] => return Ok(payload),
        [0x01 | 0x02 | 0x11 | 0x12, ..] => payload,
        [0, 0, ..] => remove_pcap_headers(payload)?,
        // An IEEE 802.11 QoS data frame.
        [0x88, ..] => remove_wlan_headers(payload)?,
        _ => return Err("it begins with no known header".to_owned()),
    };
    decode_gn_btp_headers(packet).map(|(message, ..)| message)
}

/// The time nearest to `now` whose ETSI timestamp ends in these 16 bits.
fn generation_time(delta: u16, now: u64) -> u64 {
    let ahead = delta.wrapping_sub(now.wrapping_sub(ITS_EPOCH_MS) as u16).cast_signed();
    now.saturating_add_signed(ahead.into())
}

fn position_of(position: &ReferencePosition) -> Option<LatLon> {
    summary::position(position.latitude.0, position.longitude.0)
}

fn of_cam(CAM { header, cam }: &CAM, now: u64) -> Summary {
    let basic = &cam.cam_parameters.basic_container;
    let position = &basic.reference_position;
    let mut this = Summary {
        station_type: summary::known(basic.station_type.0),
        time: Some(generation_time(cam.generation_delta_time.0, now)),
        position: summary::position(position.latitude.0, position.longitude.0),
        ..Summary::new(Kind::Cam, Some(header.station_id.0))
    };
    if let HighFrequencyContainer::basicVehicleContainerHighFrequency(vehicle) =
        &cam.cam_parameters.high_frequency_container
    {
        this.speed = summary::speed(vehicle.speed.speed_value.0);
        this.heading = summary::heading(vehicle.heading.heading_value.0);
    }
    this
}

fn of_denm(DENM { header, denm }: &DENM) -> Summary {
    let (management, location) = (&denm.management, denm.location.as_ref());
    let codes = denm.situation.as_ref().map(|it| it.event_type.cc_and_scc.to_u8_tuple());
    let warning = Warning {
        originating_station_id: management.action_id.originating_station_id.0,
        sequence_number: management.action_id.sequence_number.0,
        detection_time: summary::unix_time(management.detection_time.0),
        validity_secs: management.validity_duration.0,
        relevance_m: management.awareness_distance.and_then(|it| summary::relevance(it as u8)),
        cause: codes.and_then(|(cause, _)| summary::known(cause)),
        sub_cause: codes.and_then(|(_, sub_cause)| summary::known(sub_cause)),
        termination: management.termination.map(|it| match it {
            denm::Termination::isCancellation => Termination::Cancellation,
            denm::Termination::isNegation => Termination::Negation,
        }),
    };
    Summary {
        station_type: summary::known(management.station_type.0),
        time: Some(summary::unix_time(management.reference_time.0)),
        position: position_of(&management.event_position),
        speed: location.and_then(|it| summary::speed(it.event_speed.as_ref()?.speed_value.0)),
        heading: location
            .and_then(|it| summary::heading(it.event_position_heading.as_ref()?.value.0)),
        warning: Some(warning),
        ..Summary::new(Kind::Denm, Some(header.station_id.0))
    }
}

fn of_cpm_v1(CPM { header, cpm }: &CPM, now: u64) -> Summary {
    let management = &cpm.cpm_parameters.management_container;
    let position = &management.reference_position;
    let mut this = Summary {
        station_type: summary::known(management.station_type.0),
        time: Some(generation_time(cpm.generation_delta_time.0, now)),
        position: summary::position(position.latitude.0, position.longitude.0),
        ..Summary::new(Kind::Cpm, Some(header.station_id.0))
    };
    if let Some(StationDataContainer::originatingVehicleContainer(vehicle)) =
        &cpm.cpm_parameters.station_data_container
    {
        this.speed = summary::speed(vehicle.speed.speed_value.0);
        this.heading = summary::heading(vehicle.heading.heading_value.0);
    }
    this
}

fn of_cpm_v2(message: &CollectivePerceptionMessage) -> Summary {
    let management = &message.payload.management_container;
    Summary {
        time: Some(summary::unix_time(management.reference_time.0)),
        position: position_of(&management.reference_position),
        ..Summary::new(Kind::Cpm, Some(message.header.station_id.0))
    }
}

/// Its position is that of its first intersection.
fn of_mapem(MAPEM { header, map }: &MAPEM) -> Summary {
    let first = map.intersections.as_ref().and_then(|all| all.0.first());
    Summary {
        position: first.and_then(|it| summary::position(it.ref_point.lat.0, it.ref_point.long.0)),
        ..Summary::new(Kind::Mapem, Some(header.station_id.0))
    }
}

/// Its position is that of its first location container.
fn of_ivim(IVIM { header, ivi }: &IVIM) -> Summary {
    let position = ivi.optional.iter().flat_map(|all| &all.0).find_map(|container| {
        let IviContainer::glc(location) = container else { return None };
        position_of(&location.reference_position)
    });
    Summary {
        time: ivi.mandatory.time_stamp.as_ref().map(|it| summary::unix_time(it.0)),
        position,
        ..Summary::new(Kind::Ivim, Some(header.station_id.0))
    }
}
