"""Grants and leases, with permissions that open a topic only to the clients that use it."""

from .history import Stream
from .layout import Place, Role
from .node import Json, Node
from .waiting import until

ACL = f"""rules = [
  {{ permission = "allow", action = "publish", topics = "all" }},
  {{ permission = "allow", action = "subscribe", topics = [
    "{Stream.COMMAND}/${{clientid}}", "{Stream.ZONE}/${{clientid}}/#", "{Stream.SIGN}/#",
    "{Stream.SHADOW}/things/${{clientid}}/#" ] }},
  {{ permission = "allow", action = "subscribe", clientid = "office-0", topics = [
    "{Stream.TELEMETRY}/#", "{Stream.STATE}/#" ] }},
  {{ permission = "allow", action = "subscribe", clientid = "office-1", topics = [
    "{Stream.TELEMETRY}/#", "{Stream.STATE}/#" ] }},
  {{ permission = "allow", action = "subscribe", clientid = "worker-0", topic = "{Stream.WORK}/#" }},
  {{ permission = "allow", action = "subscribe", clientid = "worker-1", topic = "{Stream.WORK}/#" }},
]
"""

# Without an authenticator any client could claim any name, and so every unit could read everything.
SETTINGS = ['auth.chain=[{ type = "builtin" }]', "things.trust_client_id=true"]

# Degrees of latitude between the areas of two units.
SPACING = {"near": 0.01, "far": 1.0}


def grant_of(place: Place, number: int, distance: str) -> Json:
    grant: Json = {"role": place.role, "region": place.region, "drop_backlog": True}
    if place.role is Role.UNIT:
        grant["area"] = f"{48 + number * SPACING[distance]},11,500"
    return grant


async def grant(issuer: Node, node: Node, fields: Json) -> None:
    async def is_set() -> bool:
        return bool(await issuer.api(f"grants/{node.id}", "PUT", fields))

    await until(f"{node.id} has its grant", is_set)


async def enforce(issuer: Node) -> None:
    async def is_enforced() -> bool:
        return bool(await issuer.api("config", "POST", {"set": {"fleet.grants": "enforce"}}))

    async def has_no_gap() -> bool:
        if gaps := (await issuer.api("confinement"))["gaps"]:
            raise OSError(gaps)
        return True

    await until("grants are enforced", is_enforced)
    await issuer.api("confinement", "PUT", {"mode": "enforce"})
    await until("every unit is confined", has_no_gap)
