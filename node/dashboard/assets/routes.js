// The pages, by the first part of the hash.

import { alarmsPage } from './pages/alarms.js';
import { auditPage } from './pages/audit.js';
import { bansPage } from './pages/bans.js';
import { clientPage } from './pages/client.js';
import { clientsPage } from './pages/clients.js';
import { configPage } from './pages/config.js';
import { consolePage } from './pages/console.js';
import { deadLettersPage } from './pages/dead-letters.js';
import { enrolmentPage } from './pages/enrolment.js';
import { filePage } from './pages/file.js';
import { filesPage } from './pages/files.js';
import { functionPage } from './pages/function.js';
import { functionsPage } from './pages/functions.js';
import { handoversPage } from './pages/handovers.js';
import { jobPage } from './pages/job.js';
import { jobsPage } from './pages/jobs.js';
import { ledgerPage } from './pages/ledger.js';
import { nodePage } from './pages/node.js';
import { nodesPage } from './pages/nodes.js';
import { overviewPage } from './pages/overview.js';
import { permissionsPage } from './pages/permissions.js';
import { queuePage } from './pages/queue.js';
import { queuesPage } from './pages/queues.js';
import { retainedPage } from './pages/retained.js';
import { rulePage } from './pages/rule.js';
import { rulesPage } from './pages/rules.js';
import { sessionsPage } from './pages/sessions.js';
import { shadowsPage } from './pages/shadows.js';
import { sinksPage } from './pages/sinks.js';
import { sqlPage } from './pages/sql.js';
import { subscriptionsPage } from './pages/subscriptions.js';
import { thingPage } from './pages/thing.js';
import { usagePage } from './pages/usage.js';
import { usersPage } from './pages/users.js';
import { warningsPage } from './pages/warnings.js';

/** @import { Page, Role } from './types.js' */
/** @import { IconName } from './ui/icons.js' */

/**
 * @typedef {object} Route
 * @property {string} path
 * @property {string} title
 * @property {(page: Page) => void} show
 * @property {IconName} [icon] Only pages with an icon are in the menu.
 * @property {string} [parent] The menu entry of a page that has none.
 * @property {Role} [role] Lesser roles cannot read the page.
 */

/** @type {Record<string, Route[]>} By menu group. */
export const ROUTES = {
  Mesh: [
    { path: '', title: 'Overview', icon: 'map', show: overviewPage },
    { path: 'nodes', title: 'Nodes', icon: 'server', show: nodesPage },
    { path: 'node', title: 'Node', parent: 'nodes', show: nodePage },
    { path: 'alarms', title: 'Alarm history', icon: 'bell', show: alarmsPage },
    { path: 'handovers', title: 'Handovers', icon: 'swap', show: handoversPage },
    { path: 'enrolment', title: 'Enrolment', icon: 'key', show: enrolmentPage },
    {
      path: 'config',
      title: 'Configuration',
      icon: 'sliders',
      role: 'administrator',
      show: configPage,
    },
  ],
  Traffic: [
    { path: 'clients', title: 'Clients', icon: 'car', show: clientsPage },
    { path: 'client', title: 'Client', parent: 'clients', show: clientPage },
    { path: 'sessions', title: 'Sessions', icon: 'layers', show: sessionsPage },
    { path: 'subscriptions', title: 'Subscriptions', icon: 'feed', show: subscriptionsPage },
    { path: 'retained', title: 'Retained', icon: 'bookmark', show: retainedPage },
    { path: 'queues', title: 'Work queues', icon: 'inbox', show: queuesPage },
    { path: 'queue', title: 'Work queue', parent: 'queues', show: queuePage },
    { path: 'warnings', title: 'Warnings', icon: 'warning', show: warningsPage },
    { path: 'ledger', title: 'Ledger', icon: 'book', show: ledgerPage },
  ],
  Access: [
    { path: 'users', title: 'Users', icon: 'user', show: usersPage },
    { path: 'permissions', title: 'Permissions', icon: 'shield', show: permissionsPage },
    { path: 'bans', title: 'Bans', icon: 'ban', show: bansPage },
    { path: 'usage', title: 'Usage', icon: 'bars', show: usagePage },
    { path: 'audit', title: 'Audit log', icon: 'list', role: 'administrator', show: auditPage },
  ],
  Data: [
    { path: 'rules', title: 'Rules', icon: 'funnel', show: rulesPage },
    { path: 'rule', title: 'Rule', parent: 'rules', show: rulePage },
    { path: 'functions', title: 'Functions', icon: 'braces', show: functionsPage },
    { path: 'function', title: 'Function', parent: 'functions', show: functionPage },
    { path: 'files', title: 'Files', icon: 'file', show: filesPage },
    { path: 'file', title: 'File', parent: 'files', show: filePage },
    { path: 'shadows', title: 'Shadows', icon: 'copy', show: shadowsPage },
    { path: 'thing', title: 'Thing', parent: 'shadows', show: thingPage },
    { path: 'jobs', title: 'Jobs', icon: 'check', show: jobsPage },
    { path: 'job', title: 'Job', parent: 'jobs', show: jobPage },
    { path: 'sinks', title: 'Sinks', icon: 'export', show: sinksPage },
    { path: 'dead-letters', title: 'Dead letters', parent: 'sinks', show: deadLettersPage },
    { path: 'sql', title: 'SQL', icon: 'database', role: 'operator', show: sqlPage },
    { path: 'console', title: 'Test client', icon: 'terminal', show: consolePage },
  ],
};
