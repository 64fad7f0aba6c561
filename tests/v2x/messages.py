"""CAMs and DENMs in the forms that a node reads. v2xflexstack does all UPER encoding."""

import base64
import itertools
import json
import math
import struct
import time
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from flexstack.facilities.ca_basic_service.cam_coder import CAMCoder
from flexstack.facilities.decentralized_environmental_notification_service.denm_coder import (
    DENMCoder,
)

CAM_CODER, DENM_CODER = CAMCoder(), DENMCoder()

# ITS time counts from 2004, and includes the five leap seconds since.
ITS_EPOCH_MS = 1_072_915_200_000 - 5_000

# The values of RelevanceDistance, in order, by the metres that a node takes them for.
RELEVANCE = {
    50: "lessThan50m",
    100: "lessThan100m",
    200: "lessThan200m",
    500: "lessThan500m",
    1000: "lessThan1000m",
    5000: "lessThan5km",
    10_000: "lessThan10km",
    50_000: "over10km",
}
TERMINATIONS = {"cancellation": "isCancellation", "negation": "isNegation"}

PASSENGER_CAR = 5
STATIONARY_VEHICLE, BREAKDOWN = 94, 2

STATION_IDS = itertools.count(3_000_000_000)


class Place(NamedTuple):
    lat: float
    lon: float

    def __str__(self):
        return f"{self.lat},{self.lon}"


def road(metres):
    """The place that far east of the first roadside unit."""
    lat, lon = 48.137, 11.575
    return Place(lat, round(lon + metres / (111_195 * math.cos(math.radians(lat))), 7))


def offset(metres):
    return {"deltaLatitude": 0, "deltaLongitude": round((road(metres).lon - road(0).lon) * 1e7)}


def now_ms():
    return time.time_ns() // 1_000_000


def scaled(value, factor, unavailable):
    return unavailable if value is None else round(value * factor)


def coordinates(place):
    lat, lon = place or (None, None)
    return {"latitude": scaled(lat, 1e7, 900_000_001), "longitude": scaled(lon, 1e7, 1_800_000_001)}


def reference_position(place, ellipse_names):
    return coordinates(place) | {
        "positionConfidenceEllipse": dict(zip(ellipse_names, (4095, 4095, 3601), strict=True)),
        "altitude": {"altitudeValue": 800_001, "altitudeConfidence": "unavailable"},
    }


def geonetworking(header_type, extended_header, port, message):
    """Unsecured GeoNetworking (EN 302 636-4-1) and BTP-B (EN 302 636-5-1) around a message."""
    body = struct.pack(">HH", port, 0) + message
    basic = bytes([0x11, 0, 0x05, 1])
    common = struct.pack(">BBBBHBB", 0x20, header_type, 2, 0x80, len(body), 1, 0)
    return basic + common + extended_header + body


def sender_position_vector():
    """Elsewhere than any message says, so that a node cannot take one position for the other."""
    return struct.pack(">H6xIiiHH", PASSENGER_CAR << 10, 0, 10_000_000, 20_000_000, 0, 0)


def envelope(kind, version, message, **more):
    type_key = "type" if version.startswith("1.") else "message_type"
    head = {type_key: kind, "version": version, "source_uuid": "test", "timestamp": now_ms()}
    return json.dumps(head | more | {"message": message}).encode()


@dataclass(frozen=True)
class Cam:
    """None stands for "unavailable"."""

    place: Place | None
    speed: float | None = None
    heading: float | None = None
    station: int = field(default_factory=STATION_IDS.__next__)
    time: int = field(default_factory=now_ms)
    station_type: int = PASSENGER_CAR

    def numbers(self):
        """Generation delta time, speed and heading in the standard's units."""
        delta = (self.time - ITS_EPOCH_MS) % 65_536
        return delta, scaled(self.speed, 100, 16_383), scaled(self.heading, 10, 3601)

    def uper(self):
        delta, speed, heading = self.numbers()
        ellipse = ("semiMajorAxisLength", "semiMinorAxisLength", "semiMajorAxisOrientation")
        motion = {
            "heading": {"headingValue": heading, "headingConfidence": 127},
            "speed": {"speedValue": speed, "speedConfidence": 127},
            "driveDirection": "forward",
            "vehicleLength": {
                "vehicleLengthValue": 45,
                "vehicleLengthConfidenceIndication": "noTrailerPresent",
            },
            "vehicleWidth": 18,
            "longitudinalAcceleration": {"value": 161, "confidence": 102},
            "curvature": {"curvatureValue": 1023, "curvatureConfidence": "unavailable"},
            "curvatureCalculationMode": "unavailable",
            "yawRate": {"yawRateValue": 32_767, "yawRateConfidence": "unavailable"},
        }
        parameters = {
            "basicContainer": {
                "stationType": self.station_type,
                "referencePosition": reference_position(self.place, ellipse),
            },
            "highFrequencyContainer": ("basicVehicleContainerHighFrequency", motion),
        }
        header = {"protocolVersion": 2, "messageId": 2, "stationId": self.station}
        cam = {"generationDeltaTime": delta, "camParameters": parameters}
        return CAM_CODER.encode({"header": header, "cam": cam})

    def geonetworking(self):
        """A single-hop broadcast."""
        return geonetworking(0x50, sender_position_vector() + bytes(4), 2001, self.uper())

    def json_1(self):
        _, speed, heading = self.numbers()
        return self.json("1.1.3", {"speed": speed, "heading": heading})

    def json_2(self):
        _, speed, heading = self.numbers()
        motion = {
            "speed": {"value": speed, "confidence": 127},
            "heading": {"value": heading, "confidence": 127},
        }
        return self.json("2.4.0", {"basic_vehicle_container_high_frequency": motion})

    def json(self, version, motion):
        message = {
            "protocol_version": 2,
            "station_id": self.station,
            "generation_delta_time": self.numbers()[0],
            "basic_container": {
                "station_type": self.station_type,
                "reference_position": coordinates(self.place),
            },
            "high_frequency_container": motion,
        }
        return envelope("cam", version, message, timestamp=self.time)

    def json_uper(self):
        message = {"version": "2.1.1", "payload": base64.b64encode(self.uper()).decode()}
        return envelope("cam", "2.4.0", message, message_format="asn1/uper", timestamp=self.time)

    def forms(self):
        forms = self.uper, self.geonetworking, self.json_1, self.json_2, self.json_uper
        return {form.__name__: form() for form in forms}


@dataclass(frozen=True)
class Denm:
    """A broken-down vehicle. The action id is `origin` and `sequence`."""

    place: Place
    relevance: int | None = 500
    validity: int = 900
    termination: str | None = None
    station: int = field(default_factory=STATION_IDS.__next__)
    origin: int = field(default_factory=STATION_IDS.__next__)
    sequence: int = 7
    detected: int = field(default_factory=lambda: now_ms() - 10_000)
    time: int = field(default_factory=lambda: now_ms() - 9_000)
    # The points of its event zone, in metres east of the one before.
    zone: tuple = ()

    def next(self, **changes):
        """A later version of the same warning."""
        return replace(self, time=self.time + 1, **changes)

    def uper(self):
        ellipse = ("semiMajorConfidence", "semiMinorConfidence", "semiMajorOrientation")
        management = {
            "actionId": {"originatingStationId": self.origin, "sequenceNumber": self.sequence},
            "detectionTime": self.detected - ITS_EPOCH_MS,
            "referenceTime": self.time - ITS_EPOCH_MS,
            "eventPosition": reference_position(self.place, ellipse),
            "validityDuration": self.validity,
            "stationType": PASSENGER_CAR,
        }
        denm = {"management": management}
        if self.relevance:
            management["awarenessDistance"] = RELEVANCE[self.relevance]
        if self.termination:
            management["termination"] = TERMINATIONS[self.termination]
        else:
            cause = {"ccAndScc": ("stationaryVehicle94", BREAKDOWN)}
            denm["situation"] = {"informationQuality": 4, "eventType": cause}
            if self.zone:
                points = [offset(metres) | {"deltaAltitude": 0} for metres in self.zone]
                zone = [{"eventPosition": it, "informationQuality": 4} for it in points]
                denm["situation"]["eventZone"] = zone
            denm["location"] = {"detectionZonesToEventPosition": [[]]}
        header = {"protocolVersion": 2, "messageId": 1, "stationId": self.station}
        return DENM_CODER.encode({"header": header, "denm": denm})

    def geonetworking(self):
        """A broadcast into a circle."""
        area = struct.pack(">iiHHH2x", *coordinates(self.place).values(), 500, 0, 0)
        return geonetworking(0x40, bytes(4) + sender_position_vector() + area, 2002, self.uper())

    def json_1(self):
        return self.json("1.1.3", "_container", "relevance_distance")

    def json_2(self):
        return self.json("2.3.0", "", "awareness_distance")

    def json(self, version, suffix, distance_key):
        management = {
            "action_id": {"originating_station_id": self.origin, "sequence_number": self.sequence},
            "detection_time": self.detected - ITS_EPOCH_MS,
            "reference_time": self.time - ITS_EPOCH_MS,
            "event_position": coordinates(self.place),
            "validity_duration": self.validity,
            "station_type": PASSENGER_CAR,
        }
        message = {"protocol_version": 2, "station_id": self.station}
        message["management" + suffix] = management
        if self.relevance:
            management[distance_key] = list(RELEVANCE).index(self.relevance)
        if self.termination:
            management["termination"] = list(TERMINATIONS).index(self.termination)
        else:
            cause = {"cause": STATIONARY_VEHICLE, "subcause": BREAKDOWN}
            message["situation" + suffix] = {"information_quality": 4, "event_type": cause}
        return envelope("denm", version, message)

    def forms(self):
        forms = self.uper, self.geonetworking, self.json_1, self.json_2
        return {form.__name__: form() for form in forms}
