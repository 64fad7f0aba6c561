"""A terminal of GB/T 32960 whose frames rtm-con builds and parses: rtm_terminal.py EDITION PORT_A PORT_B

It reports at A until that fails, waits for a line, and goes on at B. There it answers one query.
It prints each mileage whose report was answered. rtm-con is GPL-2.0, and only this program uses it.
"""

import datetime
import socket
import sys

import rtm_con

EDITION, PORTS = sys.argv[1], [int(port) for port in sys.argv[2:]]
VIN = f"TESTVEH000000{EDITION}"
START = datetime.datetime(2026, 1, 1, 12)
SIGNED = {"sig_starter": "ff", "sig": {"algo": "sm2", "r_value": "aabb", "s_value": "ccdd"}}


def frame(kind, payload, ack="command"):
    fields = {"starter": f"protocol_{EDITION}", "msg_type": kind, "ack": ack, "vin": VIN}
    return rtm_con.msg_checked.build({**fields, "enc": "uncrypted", "payload": payload})


def login():
    packs = {"pack_sn_len": 2, "pack_sn": ["P1"], "pack_per_bms": [1], "pack_sn_list": [["P" * 24]]}
    fields = {"timestamp": START, "session_id": 1, "iccid": "8" * 20, "bms_total": 1}
    return frame("login", {**fields, **packs})


def report(kind, mileage):
    gear = {"gear_postion_validity": "valid", "driving_force": True, "braking_force": False, "gear": "D"}
    vehicle = {
        "vehicle_state": "on",
        "charge_state": "uncharged",
        "operate_state": "pure_electric",
        "vehicle_speed": 50,
        "mileage_total": mileage,
        "voltage_total": 360,
        "current_total": 10,
        "soc": 78,
        "dcdc_state": "on",
        "gear_state": gear,
        "insulation_resistance": 1200,
        "accelerator_padel": 10,
        "brake_padel": 0,
    }
    blocks = [{"data_type": "whole_vehicle", "data_content": vehicle}]
    return frame(kind, {"timestamp": time_of(mileage), "data_list": blocks, **SIGNED})


def time_of(mileage):
    return START + datetime.timedelta(seconds=mileage)


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)
        self.reader, self.queries = self.socket.makefile("rb"), []
        self.ask(login(), "login", START)

    def read(self):
        head = self.reader.read(24)
        if len(head) < 24:
            raise ConnectionResetError
        return rtm_con.msg_checked.parse(head + self.reader.read(int.from_bytes(head[22:], "big") + 1))

    def ask(self, request, kind, time):
        self.socket.sendall(request)
        while (answer := self.read()).ack == "command":
            self.queries.append(answer)
        assert (answer.msg_type, answer.ack, answer.payload.timestamp) == (kind, "ok", time), answer

    def report(self, kind, mileage):
        self.ask(report(kind, mileage), kind, time_of(mileage))
        print(mileage, flush=True)


def main():
    connection, mileage = Connection(PORTS[0]), 1
    try:
        while True:
            connection.report("realtime", mileage)
            mileage += 1
    except ConnectionError:
        print("lost", flush=True)
    input()
    connection = Connection(PORTS[1])
    connection.report("supplimentary", mileage)
    connection.report("realtime", mileage + 1)
    query = connection.queries[0] if connection.queries else connection.read()
    assert (query.msg_type, query.vin, query.payload[6:]) == ("get", VIN, b"\x01\x02"), query
    connection.socket.sendall(frame("get", {"timestamp": START}, ack="ok"))
    connection.report("realtime", mileage + 2)


main()
