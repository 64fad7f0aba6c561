"""Paho with its defaults and a kept session. Arguments: port, protocol level, ClientId, CA file."""

import sys

from paho.mqtt.client import Client, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

port, level, name, ca_file = sys.argv[1:]
if level == "5":
    client, props = Client(CallbackAPIVersion.VERSION2, name, protocol=MQTTv5), Properties(PacketTypes.CONNECT)
    props.SessionExpiryInterval = 600
    options = {"clean_start": False, "properties": props}
else:
    client, options = Client(CallbackAPIVersion.VERSION2, name, clean_session=False), {}
client.tls_set(ca_file)
client.on_message = lambda _client, _data, message: print(message.payload.decode(), flush=True)
client.connect("localhost", int(port), **options)
client.subscribe("cmd", 1)
client.loop_forever()
