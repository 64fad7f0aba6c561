// A real mesh on loopback: a regional node with credentials, two roadside units and the cloud tier.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { PATIENCE_MS, eventually, require } from './common.js';

export const KEYS = {
  viewer: 'key-of-the-test-viewer',
  operator: 'key-of-the-test-operator',
  administrator: 'key-of-the-test-administrator',
};
export const OPERATOR = { name: 'alice', password: 'pässword: 1' };
export const USER = { name: 'fleet', password: 'of-the-fleet' };

/** The running nodes, and `outside`: the origin of a stand-in for a tile server and a database. */
export const mesh = {};

const TILE =
  '<svg xmlns="http://www.w3.org/2000/svg" width="256" height="256"><path d="M0 0h256v256H0z" fill="#cde"/></svg>';
const children = new Set();
let dir;
let outside;

const COMMON = `
listen = "127.0.0.1:0"
[settings]
`;

const BROKER = `
[[listeners]]
url = "tcp://127.0.0.1:0"
[uplink]
select = ["v2x/#"]
[usage]
interval = "60s"
[v2x]
topics = ["road/#"]
[auth]
allow_anonymous = "loopback"
users_file = "users"
[authz]
no_match = "allow"
[[authz.sources]]
type = "builtin"
`;

const CREDENTIALS = `
users_file = "operators"
[[admin.operators]]
name = "${OPERATOR.name}"
role = "operator"
${Object.keys(KEYS)
  .map(
    (role) => `
[[admin.api_keys]]
name = "${role}-key"
role = "${role}"
secret_file = "${role}.secret"`,
  )
  .join('')}
[[rules]]
id = "configured"
sql = 'SELECT * FROM "to/sink"'
actions = [{ type = "sink", name = "warehouse" }]
[[rules]]
id = "unsendable"
sql = 'SELECT payload FROM "to/bridge"'
actions = [{ type = "bridge", name = "city" }]
[[bridges]]
name = "city"
url = "tcp://127.0.0.1:1"
`;

export async function startMesh() {
  dir = mkdtempSync(join(tmpdir(), 'verge-dashboard-'));
  process.on('exit', () => children.forEach((child) => child.kill('SIGKILL')));
  outside = createServer((request, response) => {
    if (request.url.startsWith('/tiles/'))
      response.writeHead(200, { 'Content-Type': 'image/svg+xml' }).end(TILE);
    else response.writeHead(503).end('closed for the test');
  });
  await once(outside.listen(0, '127.0.0.1'), 'listening');
  mesh.outside = `http://127.0.0.1:${outside.address().port}`;

  for (const [role, key] of Object.entries(KEYS))
    writeFileSync(join(dir, `${role}.secret`), key, { mode: 0o600 });
  for (const [file, { name, password }] of Object.entries({ operators: OPERATOR, users: USER })) {
    execFileSync(process.env.VERGE, ['passwd', file, name], { cwd: dir, input: `${password}\n` });
  }

  mesh.regional = await startNode('regional-1', {
    role: 'regional',
    position: '48.16,11.56',
    admin: `${CREDENTIALS}[things]\nenabled = true\ntrust_client_id = true`,
  });
  const seed = mesh.regional.meshAddress;
  const tiles = `map_tiles = "${mesh.outside}/tiles/{z}/{x}/{y}.svg"`;
  const sink = `[[sinks]]\nname = "warehouse"\ntype = "clickhouse"\nurl = "${mesh.outside}"\ntable = "rows"`;
  [mesh.west, mesh.east, mesh.cloud] = await Promise.all([
    startNode('rsu-west', { seed, position: '48.14,11.50' }),
    startNode('rsu-east', { seed, position: '48.14,11.62', admin: tiles }),
    startNode('cloud-1', { seed, role: 'cloud', admin: sink }),
  ]);
  for (const node of [mesh.regional, mesh.west, mesh.east]) {
    await eventually(async () => {
      const { items } = await api(node, 'GET', 'members');
      assert.equal(items.filter((it) => it.state === 'alive').length, 4);
      assert.ok(items.every((it) => it.is_self || it.linked || it.role === 'cloud'));
    });
  }
}

export async function stopMesh() {
  await Promise.all([...children].map(kill));
  outside?.close();
  outside?.closeAllConnections();
  if (dir) rmSync(dir, { recursive: true, force: true });
}

/**
 * Starts a node on free ports. `admin` continues the `[admin]` table of its configuration, and
 * `broker` replaces its listeners and access rules.
 */
export async function startNode(id, setup = {}) {
  const { role = 'rsu', position, seed, token, admin = '', broker = BROKER } = setup;
  const isCloud = role === 'cloud';
  writeFileSync(
    join(dir, `${id}.toml`),
    [
      `[node]\nid = "${id}"\nrole = "${role}"\ndata_dir = "${id}"`,
      isCloud ? '' : 'region = "munich"\nshards = 1',
      position ? `position = "${position}"` : '',
      `[mesh]\ndev = ${!token}`,
      COMMON,
      `issuers = ["${seed ? 'regional-1' : id}"]`,
      isCloud ? '[lake]\ndir = "lake"' : broker,
      '[admin]\nlisten = "127.0.0.1:0"',
      admin,
    ].join('\n'),
  );
  const args = ['run', '--config', `${id}.toml`, ...(seed ? ['--join', seed] : [])];
  if (token) {
    writeFileSync(join(dir, `${id}.token`), token, { mode: 0o600 });
    args.push('--join-token-file', `${id}.token`);
  }
  // The development CA, which records enrolments, is in the home folder.
  const options = { cwd: dir, env: { ...process.env, HOME: dir } };
  const child = spawn(isCloud ? process.env.VERGE_CLOUD : process.env.VERGE, args, options);
  children.add(child);
  const ready = await new Promise((resolve, reject) => {
    let output = '';
    const fail = (why) => reject(new Error(`${id} ${why}:\n${output}`));
    const read = (chunk) => {
      output = (output + chunk).slice(-20_000);
      const line = /^ready .*\n/m.exec(output);
      if (line) resolve(line[0]);
    };
    child.stdout.on('data', read);
    child.stderr.on('data', read);
    child.on('error', reject).on('close', (status) => fail(`ended with ${status}`));
    setTimeout(fail, PATIENCE_MS, 'did not become ready').unref();
  });
  const address = (name) => new RegExp(`${name}(?:=|://)([\\d.:]+)`).exec(ready)?.[1];
  const keyFile = join(dir, id, 'admin.secret');
  return {
    id,
    key: existsSync(keyFile) ? readFileSync(keyFile, 'utf8').trim() : undefined,
    url: `http://${address('admin')}/`,
    mqtt: `mqtt://${address('tcp')}`,
    mqtts: `mqtts://${address('tls')}`,
    meshAddress: address('mesh'),
    kill: () => kill(child),
  };
}

/** Issues a certificate into `certs/`, and returns the TLS options of a client that has it. */
export function certificate(name, kind = 'client') {
  const pki = (...args) =>
    execFileSync(process.env.VERGE, ['pki', ...args, '--ca', 'client-ca'], { cwd: dir });
  if (!existsSync(join(dir, 'client-ca'))) pki('init');
  pki('issue', kind, name, '--out', 'certs');
  const files = ['client-ca/ca.pem', `certs/${name}.pem`, `certs/${name}.key`];
  const [ca, cert, key] = files.map((it) => readFileSync(join(dir, it)));
  return { ca, cert, key, servername: 'localhost' };
}

async function kill(child) {
  children.delete(child);
  if (child.kill('SIGKILL')) await once(child, 'exit');
}

/** Calls a node's API as an administrator. A path is below `/api/v1/`, unless it begins with `/`. */
export async function api(node, method, path, body) {
  const response = await fetch(new URL(path, `${node.url}api/v1/`), {
    method,
    headers: {
      Authorization: `Bearer ${node.key ?? KEYS.administrator}`,
      'Content-Type': 'application/json',
    },
    body: JSON.stringify(body),
  });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
  return JSON.parse(text);
}

/** Connects an MQTT 5.0 client, until the end of test `t`. */
export async function connect(t, node, clientId, { position, user, tls, isPersistent } = {}) {
  const client = await require('mqtt').connectAsync(tls ? node.mqtts : node.mqtt, {
    ...tls,
    clientId,
    username: user?.name,
    password: user?.password,
    protocolVersion: 5,
    clean: !isPersistent,
    keepalive: 600,
    reconnectPeriod: 0,
    connectTimeout: PATIENCE_MS,
    properties: {
      sessionExpiryInterval: isPersistent ? 3600 : 0,
      ...(position && { userProperties: { 'verge-position': position } }),
    },
  });
  client.on('error', () => {});
  t.after(() => client.endAsync(true));
  return client;
}
