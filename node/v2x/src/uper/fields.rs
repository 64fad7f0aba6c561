//! The common fields of each type of message.

use c_its_parser::standards::cam_1_4_1::cam_pdu_descriptions::{
    BasicContainer, CAM, HighFrequencyContainer,
};
use c_its_parser::standards::cdd_1_3_1_1::its_container::{
    EventHistory, Heading, ItsPduHeader, Speed,
};
use c_its_parser::standards::cdd_2_2_1::etsi_its_cdd::ReferencePosition;
use c_its_parser::standards::cpm_1::cpm_pdu_descriptions::{CPM, StationDataContainer};
use c_its_parser::standards::cpm_2_1_1::cpm_pdu_descriptions::CollectivePerceptionMessage;
use c_its_parser::standards::denm_1_3_1::denm_pdu_descriptions as release1;
use c_its_parser::standards::denm_2_2_1::denm_pdu_description::DENM;
use verge_model::LatLon;

use super::{Message, j2735, sites, version1};
use crate::site;
use crate::summary::{self, Decoded, Kind, Summary, Warning, generation_time};

pub(super) fn of(message: &Message, now: u64) -> Decoded {
    match message {
        Message::Safety(it) => it.decoded(now),
        Message::SaeMap(it) => sites::of_map(None, it, j2735::LONGITUDE_SHIFT),
        Message::SaeSpat(spat) => {
            sites::of_spatem(None, spat.intersections.iter().map(|state| &state.id))
        }
        Message::CamV1(it) => of_cam_v1(it, now).into(),
        Message::Cam(it) => of_cam(it, now).into(),
        Message::DenmV1(it) => {
            let situation = it.denm.situation.as_ref();
            let codes = situation.map(|it| (it.eventType.causeCode, it.eventType.subCauseCode));
            let summary =
                of_release_1(&it.header, &it.denm.management, codes, it.denm.location.as_ref());
            with_history(summary, situation.and_then(|it| it.eventHistory.as_ref()))
        }
        Message::DenmRelease1(it) => {
            let situation = it.denm.situation.as_ref();
            let codes =
                situation.map(|it| (it.event_type.cause_code.0, it.event_type.sub_cause_code.0));
            let summary =
                of_release_1(&it.header, &it.denm.management, codes, it.denm.location.as_ref());
            with_history(summary, situation.and_then(|it| it.event_history.as_ref()))
        }
        Message::Denm(it) => {
            let points =
                it.denm.situation.iter().flat_map(|it| &it.event_zone).flat_map(|it| &it.0.0);
            let offsets = points.map(|it| sites::offset(&it.event_position));
            let summary = of_denm(it);
            Decoded { zone: site::line(summary.position, offsets), ..summary.into() }
        }
        Message::CpmV1(it) => of_cpm_v1(it, now).into(),
        Message::CpmV2(it) => of_cpm_v2(it).into(),
        Message::SpatemV1(it) => {
            sites::of_spatem(Some(&it.header), it.spat.intersections.iter().map(|it| &it.id))
        }
        Message::Spatem(it) => {
            sites::of_spatem(Some(&it.header), it.spat.intersections.0.iter().map(|it| &it.id))
        }
        Message::Mapem(it) => sites::of_map(Some(&it.header), &it.map, 0),
        Message::IvimV1(it) => sites::of_ivim_v1(it),
        Message::Ivim(it) => sites::of_ivim(it),
    }
}

/// Release 1 calls the event zone its history.
fn with_history(summary: Summary, history: Option<&EventHistory>) -> Decoded {
    let offsets = history.iter().flat_map(|it| &it.0).map(|it| &it.event_position);
    let offsets = offsets.map(|it| site::offset(it.delta_latitude.0, it.delta_longitude.0));
    Decoded { zone: site::line(summary.position, offsets), ..summary.into() }
}

pub(super) fn position_of(position: &ReferencePosition) -> Option<LatLon> {
    summary::position(position.latitude.0, position.longitude.0)
}

fn of_cam_v1(version1::Cam { header, cam }: &version1::Cam, now: u64) -> Summary {
    let motion = match &cam.camParameters.highFrequencyContainer {
        version1::HighFrequency::basicVehicleContainerHighFrequency(it) => {
            Some((&it.speed, &it.heading))
        }
        version1::HighFrequency::rsuContainerHighFrequency(_) => None,
    };
    let time = generation_time(cam.generationDeltaTime, now);
    of_station(header, time, &cam.camParameters.basicContainer, motion)
}

fn of_cam(CAM { header, cam }: &CAM, now: u64) -> Summary {
    let motion = match &cam.cam_parameters.high_frequency_container {
        HighFrequencyContainer::basicVehicleContainerHighFrequency(it) => {
            Some((&it.speed, &it.heading))
        }
        HighFrequencyContainer::rsuContainerHighFrequency(_) | _ => None,
    };
    let time = generation_time(cam.generation_delta_time.0, now);
    of_station(header, time, &cam.cam_parameters.basic_container, motion)
}

fn of_station(
    header: &ItsPduHeader,
    time: u64,
    basic: &BasicContainer,
    motion: Option<(&Speed, &Heading)>,
) -> Summary {
    let position = &basic.reference_position;
    Summary {
        station_type: summary::known(basic.station_type.0),
        time: Some(time),
        position: summary::position(position.latitude.0, position.longitude.0),
        speed: motion.and_then(|(it, _)| summary::speed(it.speed_value.0)),
        heading: motion.and_then(|(_, it)| summary::heading(it.heading_value.0)),
        ..Summary::new(Kind::Cam, Some(header.station_id.0))
    }
}

fn of_release_1(
    header: &ItsPduHeader,
    management: &release1::ManagementContainer,
    codes: Option<(u8, u8)>,
    location: Option<&release1::LocationContainer>,
) -> Summary {
    let release1::ManagementContainer { action_id, event_position: at, .. } = management;
    let heading = location.and_then(|it| it.event_position_heading.as_ref());
    Summary {
        station_type: summary::known(management.station_type.0),
        time: Some(summary::unix_time(management.reference_time.0)),
        position: summary::position(at.latitude.0, at.longitude.0),
        speed: location.and_then(|it| summary::speed(it.event_speed.as_ref()?.speed_value.0)),
        heading: heading.and_then(|it| summary::heading(it.heading_value.0)),
        warning: Some(Warning {
            originating_station_id: action_id.originating_station_id.0,
            sequence_number: action_id.sequence_number.0,
            detection_time: summary::unix_time(management.detection_time.0),
            validity_secs: management.validity_duration.0,
            relevance_m: management.relevance_distance.and_then(|it| summary::relevance(it as u8)),
            cause: codes.and_then(|(cause, _)| summary::known(cause)),
            sub_cause: codes.and_then(|(_, sub_cause)| summary::known(sub_cause)),
            termination: management.termination.map(|it| summary::termination(it as u8)),
        }),
        ..Summary::new(Kind::Denm, Some(header.station_id.0))
    }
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
        termination: management.termination.map(|it| summary::termination(it as u8)),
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
