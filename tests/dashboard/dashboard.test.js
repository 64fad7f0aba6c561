// All suites run in one process, so that they share one browser and one mesh.

import { after, before, describe } from 'node:test';

import { accessSuite } from './suites/access.js';
import { certificatesSuite } from './suites/certificates.js';
import { clientsSuite } from './suites/clients.js';
import { dataSuite } from './suites/data.js';
import { filesSuite } from './suites/files.js';
import { fleetSuite } from './suites/fleet.js';
import { functionsSuite } from './suites/functions.js';
import { imitationSuite } from './suites/imitation.js';
import { overviewSuite } from './suites/overview.js';
import { queuesSuite } from './suites/queues.js';
import { thingsSuite } from './suites/things.js';
import { unitsSuite } from './suites/units.js';
import { usabilitySuite } from './suites/usability.js';
import { startBrowser, stopBrowser } from './support/browser.js';
import { startMesh, stopMesh } from './support/mesh.js';

describe('dashboard', () => {
  before(() => Promise.all([startMesh(), startBrowser()]));
  after(() => Promise.all([stopBrowser(), stopMesh()]));

  describe('overview', overviewSuite);
  describe('clients', clientsSuite);
  describe('access', accessSuite);
  describe('data', dataSuite);
  describe('functions', functionsSuite);
  describe('work queues', queuesSuite);
  describe('shadows and jobs', thingsSuite);
  describe('usability', usabilitySuite);
  describe('imitations of large meshes', imitationSuite);
  // These add members to the mesh, so they come last.
  describe('fleet', fleetSuite);
  describe('files', filesSuite);
  describe('units', { concurrency: 3 }, unitsSuite);
  describe('vehicles with certificates', certificatesSuite);
});
