"""Messages of SAE J2735, encoded by asn1tools and pycrate."""

from pathlib import Path

import asn1tools
from messages import coordinates
from sites import mapem, spatem

ASN = asn1tools.compile_files(str(Path(__file__).with_name("cores.asn")), "uper")
HEADER_BYTES = 6
SRM, SSM, TIM, SDSM = 29, 30, 31, 41


def frame(message_id, body):
    return ASN.encode("Frame", {"id": message_id, "value": body})


def map_data(number, place):
    """SAE's longitudes begin one unit after ETSI's."""
    return frame(18, mapem(number, place._replace(lon=place.lon - 1e-7))[HEADER_BYTES:])


def spat(number):
    return frame(19, spatem(number)[HEADER_BYTES:])


def psm(station, place, speed, heading, **position):
    fields = {
        "type": "cyclist",
        "millisecond": 0,
        "count": 1,
        "id": station,
        "position": coordinates(place) | position,
        "accuracy": 0,
        "speed": round(speed * 50),
        "heading": round(heading * 80),
    }
    return frame(32, ASN.encode("Psm", fields))
