"""MAPEMs, SPATEMs and IVIMs, encoded by pycrate."""

from messages import ITS_EPOCH_MS, coordinates, now_ms, offset, reference_position
from pycrate_asn1dir import ITS_IS


def uper(pdu, message_id, station=1, **body):
    return pdu.to_uper(
        {
            "header": {
                "protocolVersion": 2,
                "messageID": message_id,
                "stationID": station,
            },
            **body,
        }
    )


def mapem(number, place, revision=1, station=1):
    attributes = {
        "directionalUse": (2, 2),
        "sharedWith": (0, 10),
        "laneType": ("vehicle", (0, 8)),
    }
    nodes = [{"delta": ("node-XY1", {"x": 1, "y": 1})}] * 2
    intersection = {
        "id": {"id": number},
        "revision": revision,
        "refPoint": dict(
            zip(("lat", "long"), coordinates(place).values(), strict=True)
        ),
        "laneSet": [
            {"laneID": 1, "laneAttributes": attributes, "nodeList": ("nodes", nodes)}
        ],
    }
    return uper(
        ITS_IS.MAPEM_PDU_Descriptions.MAPEM,
        5,
        station,
        map={"msgIssueRevision": 0, "intersections": [intersection]},
    )


def spatem(*numbers, phase="stop-And-Remain", station=1):
    states = [{"signalGroup": 1, "state-time-speed": [{"eventState": phase}]}]
    intersections = [
        {"id": {"id": it}, "revision": 1, "status": (0, 16), "states": states}
        for it in numbers
    ]
    return uper(
        ITS_IS.SPATEM_PDU_Descriptions.SPATEM,
        4,
        station,
        spat={"intersections": intersections},
    )


def ivim(place=None, zone=(), ahead_ms=0, stamped=True, provider=1):
    """Without a place it is a cancellation."""
    mandatory = {
        "serviceProviderId": {"countryCode": (1, 10), "providerIdentifier": provider},
        "iviIdentificationNumber": 1,
        "timeStamp": now_ms() + ahead_ms - ITS_EPOCH_MS,
        "iviStatus": 0 if place else 2,
    }
    if not stamped:
        del mandatory["timeStamp"]
    ivi = {"mandatory": mandatory}
    if place:
        ellipse = "semiMajorConfidence", "semiMinorConfidence", "semiMajorOrientation"
        line = "deltaPositions", [offset(metres) for metres in zone]
        parts = [{"zoneId": 1, "zone": ("segment", {"line": line})}]
        ivi["optional"] = [
            (
                "glc",
                {
                    "referencePosition": reference_position(place, ellipse),
                    "parts": parts,
                },
            )
        ]
    return uper(ITS_IS.IVIM_PDU_Descriptions.IVIM, 6, ivi=ivi)
