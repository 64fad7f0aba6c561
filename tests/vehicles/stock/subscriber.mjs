// MQTT.js with its defaults and a kept session. Arguments: URL, protocol level, ClientId, CA file.

import { readFileSync } from 'node:fs';
import mqtt from 'mqtt';

const [url, level, clientId, caFile] = process.argv.slice(2);
const client = mqtt.connect(url, {
  clientId,
  clean: false,
  protocolVersion: Number(level),
  properties: { sessionExpiryInterval: 600 },
  ca: readFileSync(caFile),
});
client.on('error', (error) => console.log(error.message));
client.on('message', (_, payload) => console.log(`${payload}`));
client.subscribe('cmd', { qos: 1 });
