// A vehicle that prints its commands and the warnings around it, and keeps its session from node to node.
// It reads its position from standard input, as lines of LAT,LON.

import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { connect as dial } from 'node:tls';
import mqtt from 'mqtt';

const [name, caFile, ...nodes] = process.argv.slice(2);
const { MQTT_PASSWORD, MQTT_CERT, MQTT_KEY, MQTT_COMMANDS = `cmd/${name}` } = process.env;
if (nodes.length === 0 || !(MQTT_PASSWORD || MQTT_CERT)) {
  console.error('usage: [MQTT_PASSWORD=...] [MQTT_CERT=FILE MQTT_KEY=FILE] vehicle.mjs NAME CA_FILE HOST:PORT...');
  process.exit(1);
}

const [ca, cert, key] = [caFile, MQTT_CERT, MQTT_KEY].map((file) => file && readFileSync(file));
const userProperties = { 'verge-steer': '1' };
let [address, redirect, position] = ['', '', ''];
let [attempts, failures, isWarned] = [0, 0, false];

/** Dials the node of the last redirect, or else the next known one. */
function connectNext() {
  [address, redirect] = [redirect || nodes[attempts++ % nodes.length], ''];
  const { hostname, port } = new URL(`tls://${address}`);
  const host = hostname.replace(/[[\]]/g, '');
  return dial({ host, port: Number(port), servername: /^[\d.]+$|:/.test(host) ? '' : host, ca, cert, key });
}

// One client for all connections, because it holds the messages in flight.
const client = new mqtt.MqttClient(connectNext, {
  protocolVersion: 5,
  clientId: name,
  clean: false,
  keepalive: 20,
  ...(MQTT_PASSWORD && { username: name, password: MQTT_PASSWORD }),
  properties: { sessionExpiryInterval: 3600, userProperties },
  reconnectPeriod: 100,
  reconnectOnConnackError: true,
  resubscribe: false,
});

client.on('packetreceive', (packet) => {
  redirect = packet.properties?.serverReference ?? redirect;
});
client.on('connect', ({ sessionPresent, properties }) => {
  console.log(`${sessionPresent ? 'resumed' : 'new'} session at ${address}`);
  [failures, isWarned] = [0, false];
  const token = properties?.userProperties?.['verge-token'];
  Object.assign(userProperties, token && { 'verge-token': token });
  // Also in a resumed session: the last connection may have ended before its SUBSCRIBE.
  client.subscribe(MQTT_COMMANDS, { qos: 1 });
});
client.on('reconnect', () => {
  client.options.reconnectPeriod = 1 + Math.random() * 100 * 2 ** Math.min(++failures, 7);
});
client.on('error', (error) => console.log(`${address}: ${error.message}`));
client.on('message', (topic, payload) => {
  console.log(topic.startsWith('fleet/v2x/denm/') ? `warning: ${topic}` : `command: ${payload}`);
});

/** Tells the node the position. A vehicle that publishes CAMs need not. */
function report() {
  if (!position || !client.connected) return;
  client.publish(`fleet/position/${name}`, '', { properties: { userProperties: { 'verge-position': position } } });
  if (!isWarned) client.subscribe('$near/0/fleet/v2x/denm/#', { qos: 1 });
  isWarned = true;
}

createInterface({ input: process.stdin }).on('line', (line) => {
  position = line.trim();
});
setInterval(report, 1000);
