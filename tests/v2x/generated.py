"""Seeded random values of ETSI's types, which pycrate encodes by its own copy of the standards."""

import re

from pycrate_asn1dir import ITS, ITS_CAM_2, ITS_DENM_3, ITS_IS

IDS = {"denm": 1, "cam": 2, "spatem": 4, "mapem": 5, "ivim": 6}
DEPTH_MAX = 12

# pycrate has names for these, and release 2 numbers.
ENUMERATED_IN_RELEASE_1 = {"euroValue", "copValue", "unitType"}


def message(kind, version, rng, without=()):
    """A value and its UPER. It has no part whose path ends with one of `without`."""
    package = (
        ITS
        if version == 1
        else {"cam": ITS_CAM_2, "denm": ITS_DENM_3}.get(kind, ITS_IS)
    )
    pdu = getattr(getattr(package, f"{kind.upper()}_PDU_Descriptions"), kind.upper())
    value = value_of(pdu, rng, "", (".regional", ".preemptPriorityData", *without))
    value["header"] |= {"protocolVersion": version, "messageID": IDS[kind]}
    return value, pdu.to_uper(value)


def value_of(asn, rng, path, without):
    def part(name):
        return value_of(asn._cont[name], rng, f"{path}.{name}", without)

    def names():
        alone = [it for it in asn._ext or [] if asn._cont[it]._group is None]
        return [it for it in asn._root + alone if not f"{path}.{it}".endswith(without)]

    def size():
        low, high = (asn._const_sz.lb, asn._const_sz.ub) if asn._const_sz else (1, 3)
        return rng.randint(low, min(high, low + 1))

    match asn.TYPE:
        case "SEQUENCE":
            chance = 0.5 if path.count(".") < DEPTH_MAX else 0
            return {
                it: part(it)
                for it in names()
                if not asn._cont[it]._opt or rng.random() < chance
            }
        case "CHOICE":
            name = rng.choice(names())
            return name, part(name)
        case "SEQUENCE OF":
            return [value_of(asn._cont, rng, path, without) for _ in range(size())]
        case "INTEGER":
            some = rng.choice(asn._const_val.root) if asn._const_val else 7
            return some if isinstance(some, int) else rng.randint(some.lb, some.ub)
        case "ENUMERATED":
            return rng.choice(asn._root)
        case "BIT STRING":
            bits = size()
            return rng.getrandbits(bits) | 1, bits
        case "OCTET STRING":
            return rng.randbytes(size())
        case "BOOLEAN":
            return rng.random() < 0.5
        case "NULL":
            return 0
        case _:
            return "7" * size()


def numbers(value):
    """The integers of a value or of its JSON, but for 0, which is also pycrate's NULL."""
    match value:
        case {"length": int(), "value": str()} | tuple((int(), int())) | bool():
            return []
        case {"ccAndScc": choice}:
            return numbers(
                [
                    [int(re.search(r"\d+$", name)[0]), sub]
                    for name, sub in choice.items()
                ]
            )
        case dict():
            return numbers(
                [
                    it
                    for name, it in value.items()
                    if name not in ENUMERATED_IN_RELEASE_1
                ]
            )
        case list() | tuple():
            return sorted(number for part in value for number in numbers(part))
        case _:
            return [value] if isinstance(value, int) and value else []
