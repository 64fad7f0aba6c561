//! The blocks of a report. Only makers' blocks have a length, so another unknown one ends the decoding.

use super::Edition::{self, Of2016, Of2025};
use crate::codec::json::Json;
use crate::codec::layout::Field::{self, Codes, Hex, Number, Numbers, Objects};
use crate::codec::layout::{self, Reader, position};

const LOCATION: u8 = 5;
/// Bits of a location's status.
const INVALID: u32 = 1;
const SOUTH: u32 = 2;
const WEST: u32 = 4;
/// The coordinate system that the edition of 2016 implies.
const WGS_84: u32 = 1;

/// Adds the list `Infos`, and returns the position of a valid fix.
pub(super) fn write(edition: Edition, from: &mut Reader<'_>, json: &mut Json) -> Option<String> {
    let mut found = None;
    json.key("Infos").begin_array();
    while !from.rest.is_empty() && json.attempt(|json| standard(edition, from, json, &mut found)) {}
    // Makers do not all keep to the length, so it counts only if all that follows can be decoded.
    let (mut rest, mut fix) = (*from, found.clone());
    let is_whole = json.attempt(|json| {
        while !rest.rest.is_empty() {
            of_makers(&mut rest, json).or_else(|| standard(edition, &mut rest, json, &mut fix))?;
        }
        Some(())
    });
    let rest = from.take_rest();
    if is_whole {
        found = fix;
    } else {
        custom(rest, json);
    }
    json.end_array();
    found
}

/// Takes one block of the standard, and notes its fix if it is a location.
fn standard(
    edition: Edition,
    from: &mut Reader<'_>,
    json: &mut Json,
    found: &mut Option<String>,
) -> Option<()> {
    let (kind, rest) = from.rest.split_first()?;
    let ((name, fields), mut block) = (block_of(edition, *kind)?, Reader::new(rest));
    json.begin_object().key("Type").text(name);
    layout::write(fields, &mut block, json)?;
    json.end_object();
    if *kind == LOCATION {
        *found = fix(edition, Reader::new(rest));
    }
    *from = block;
    Some(())
}

/// Takes adjacent blocks of the maker's as one, with their types and lengths.
fn of_makers(from: &mut Reader<'_>, json: &mut Json) -> Option<()> {
    let mut end = *from;
    while let [0x80..=0xFE, rest @ ..] = end.rest {
        end = Reader::new(rest);
        end.counted(2)?;
    }
    let blocks = from.bytes(from.rest.len() - end.rest.len())?;
    (!blocks.is_empty()).then(|| custom(blocks, json))
}

fn custom(bytes: &[u8], json: &mut Json) {
    json.begin_object().key("Type").text("CustomData");
    json.key("Data").base64(bytes);
    json.end_object();
}

fn fix(edition: Edition, mut from: Reader<'_>) -> Option<String> {
    let status = from.number(1).filter(|status| status & INVALID == 0)?;
    if edition == Of2025 && from.number(1)? != WGS_84 {
        return None;
    }
    let signed = |degrees: u32, bit| i64::from(degrees) * if status & bit == 0 { 1 } else { -1 };
    let (lon, lat) = (from.number(4)?, from.number(4)?);
    position(signed(lat, SOUTH), signed(lon, WEST), 6)
}

/// The `Type` of a block, and its fields.
fn block_of(edition: Edition, kind: u8) -> Option<(&'static str, &'static [Field])> {
    const COUNT: Field = Number("Number", 1);
    Some(match (edition, kind) {
        (Of2016, 1) => ("Vehicle", VEHICLE_2016),
        (Of2016, 2) => ("DriveMotor", &[COUNT, Objects("Motors", MOTOR_2016)]),
        (Of2016, 3) => ("FuelCell", FUEL_CELL_2016),
        (Of2016, 4) => ("Engine", ENGINE_2016),
        (Of2016, LOCATION) => ("Location", LOCATION_2016),
        (Of2016, 6) => ("Extreme", EXTREME),
        (Of2016, 7) => ("Alarm", ALARM_2016),
        (Of2016, 8) => ("ChargeableVoltage", &[COUNT, Objects("SubSystems", VOLTAGES_2016)]),
        (Of2016, 9) => ("ChargeableTemp", &[COUNT, Objects("SubSystems", PROBES_2016)]),
        (Of2025, 1) => ("Vehicle", VEHICLE_2025),
        (Of2025, 2) => ("DriveMotor", &[COUNT, Objects("Motors", MOTOR_2025)]),
        (Of2025, 3) => ("FuelCell", FUEL_CELL_2025),
        (Of2025, 4) => ("Engine", &[Number("CrankshaftSpeed", 2)]),
        (Of2025, LOCATION) => ("Location", LOCATION_2025),
        (Of2025, 6) => ("Alarm", ALARM_2025),
        (Of2025, 7) => ("MinVoltageOfPowerBattery", &[COUNT, Objects("SubSystems", VOLTAGES_2025)]),
        (Of2025, 8) => ("TempOfPowerBattery", &[COUNT, Objects("SubSystems", PROBES_2025)]),
        (Of2025, 0x30) => ("FuelCellStack", &[COUNT, Objects("Stacks", STACK)]),
        (Of2025, 0x31) => ("SuperCapacitor", CAPACITOR),
        (Of2025, 0x32) => ("SuperCapacitorExtreme", CAPACITOR_EXTREME),
        (Of2025, 0xFF) => ("Signature", SIGNATURE),
        _ => return None,
    })
}

const VEHICLE_2016: &[Field] = &[
    Number("Status", 1),
    Number("Charging", 1),
    Number("Mode", 1),
    Number("Speed", 2),
    Number("Mileage", 4),
    Number("Voltage", 2),
    Number("Current", 2),
    Number("SOC", 1),
    Number("DC", 1),
    Number("Gear", 1),
    Number("Resistance", 2),
    Number("AcceleratorPedal", 1),
    Number("BrakePedal", 1),
];

const MOTOR_2016: &[Field] = &[
    Number("No", 1),
    Number("Status", 1),
    Number("CtrlTemp", 1),
    Number("Rotating", 2),
    Number("Torque", 2),
    Number("MotorTemp", 1),
    Number("InputVoltage", 2),
    Number("DCBusCurrent", 2),
];

const FUEL_CELL_2016: &[Field] = &[
    Number("CellVoltage", 2),
    Number("CellCurrent", 2),
    Number("FuelConsumption", 2),
    Number("ProbeNum", 2),
    Numbers("ProbeTemps", 1),
    Number("H_MaxTemp", 2),
    Number("H_TempProbeCode", 1),
    Number("H_MaxConc", 2),
    Number("H_ConcSensorCode", 1),
    Number("H_MaxPress", 2),
    Number("H_PressSensorCode", 1),
    Number("DCStatus", 1),
];

const ENGINE_2016: &[Field] =
    &[Number("Status", 1), Number("CrankshaftSpeed", 2), Number("FuelConsumption", 2)];

const LOCATION_2016: &[Field] =
    &[Number("Status", 1), Number("Longitude", 4), Number("Latitude", 4)];

const EXTREME: &[Field] = &[
    Number("MaxVoltageBatterySubsysNo", 1),
    Number("MaxVoltageBatteryCode", 1),
    Number("MaxBatteryVoltage", 2),
    Number("MinVoltageBatterySubsysNo", 1),
    Number("MinVoltageBatteryCode", 1),
    Number("MinBatteryVoltage", 2),
    Number("MaxTempSubsysNo", 1),
    Number("MaxTempProbeNo", 1),
    Number("MaxTemp", 1),
    Number("MinTempSubsysNo", 1),
    Number("MinTempProbeNo", 1),
    Number("MinTemp", 1),
];

const ALARM_2016: &[Field] = &[
    Number("MaxAlarmLevel", 1),
    Number("GeneralAlarmFlag", 4),
    Number("FaultChargeableDeviceNum", 1),
    Codes("FaultChargeableDeviceList", 4),
    Number("FaultDriveMotorNum", 1),
    Codes("FaultDriveMotorList", 4),
    Number("FaultEngineNum", 1),
    Codes("FaultEngineList", 4),
    Number("FaultOthersNum", 1),
    Codes("FaultOthersList", 4),
];

const VOLTAGES_2016: &[Field] = &[
    Number("ChargeableSubsysNo", 1),
    Number("ChargeableVoltage", 2),
    Number("ChargeableCurrent", 2),
    Number("CellsTotal", 2),
    Number("FrameCellsIndex", 2),
    Number("FrameCellsCount", 1),
    Numbers("CellsVoltage", 2),
];

const PROBES_2016: &[Field] =
    &[Number("ChargeableSubsysNo", 1), Number("ProbeNum", 2), Numbers("ProbesTemp", 1)];

const VEHICLE_2025: &[Field] = &[
    Number("Status", 1),
    Number("Charging", 1),
    Number("Mode", 1),
    Number("Speed", 2),
    Number("Mileage", 4),
    Number("Voltage", 2),
    Number("Current", 2),
    Number("SOC", 1),
    Number("DC", 1),
    Number("Gear", 1),
    Number("Resistance", 2),
];

const MOTOR_2025: &[Field] = &[
    Number("No", 1),
    Number("Status", 1),
    Number("CtrlTemp", 1),
    Number("Rotating", 2),
    Number("Torque", 4),
    Number("MotorTemp", 1),
];

const FUEL_CELL_2025: &[Field] = &[
    Number("H_MaxTemp", 2),
    Number("H_TempProbeCode", 1),
    Number("H_MaxConc", 2),
    Number("H_ConcSensorCode", 1),
    Number("H_MaxPress", 2),
    Number("H_PressSensorCode", 1),
    Number("DCStatus", 1),
    Number("RemainingH2", 1),
    Number("DCDCTemp", 1),
];

const LOCATION_2025: &[Field] = &[
    Number("Status", 1),
    Number("CoordinateSystem", 1),
    Number("Longitude", 4),
    Number("Latitude", 4),
];

const ALARM_2025: &[Field] = &[
    Number("MaxAlarmLevel", 1),
    Number("GeneralAlarmFlag", 4),
    Number("FaultChargeableDeviceNum", 1),
    Codes("FaultChargeableDeviceList", 8),
    Number("FaultDriveMotorNum", 1),
    Codes("FaultDriveMotorList", 8),
    Number("FaultEngineNum", 1),
    Codes("FaultEngineList", 8),
    Number("FaultOthersNum", 1),
    Codes("FaultOthersList", 8),
    Number("FaultGeneralNum", 1),
    Objects("FaultGeneralList", FAULT_LEVEL),
];

const FAULT_LEVEL: &[Field] = &[Number("No", 1), Number("Level", 1)];

const VOLTAGES_2025: &[Field] = &[
    Number("BatteryPackNo", 1),
    Number("BatteryPackVoltage", 2),
    Number("BatteryPackCurrent", 2),
    Number("MinParallelUnitTotal", 2),
    Numbers("MinParallelUnitVoltage", 2),
];

const PROBES_2025: &[Field] =
    &[Number("BatteryPackNo", 1), Number("ProbeNum", 2), Numbers("ProbesTemp", 1)];

const STACK: &[Field] = &[
    Number("FuelCellStackNo", 1),
    Number("Voltage", 2),
    Number("Current", 2),
    Number("H2InletPressure", 2),
    Number("AirInletPressure", 2),
    Number("AirInletTemp", 1),
    Number("StackProbeNum", 2),
    Numbers("StackProbeTemp", 1),
];

const CAPACITOR: &[Field] = &[
    Number("ManagerSysNo", 1),
    Number("TotalVoltage", 2),
    Number("TotalCurrent", 2),
    Number("CellsTotal", 2),
    Numbers("CellsVoltage", 2),
    Number("ProbeNum", 2),
    Numbers("ProbeTemp", 1),
];

const CAPACITOR_EXTREME: &[Field] = &[
    Number("MaxVoltageManagerSysNo", 1),
    Number("MaxVoltageCellCode", 2),
    Number("MaxVoltageCellValue", 2),
    Number("MinVoltageManagerSysNo", 1),
    Number("MinVoltageCellCode", 2),
    Number("MinVoltageCellValue", 2),
    Number("MaxTempManagerSysNo", 1),
    Number("MaxTempProbeCode", 2),
    Number("MaxTempValue", 1),
    Number("MinTempManagerSysNo", 1),
    Number("MinTempProbeCode", 2),
    Number("MinTempValue", 1),
];

pub(super) const SIGNATURE: &[Field] = &[
    Number("SignatureType", 1),
    Number("RLength", 2),
    Hex("RValue"),
    Number("SLength", 2),
    Hex("SValue"),
];
