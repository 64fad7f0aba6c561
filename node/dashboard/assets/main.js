// Starts the dashboard: signs in, then shows the shell until the operator signs out.

import { ApiError, session, signIn, signOut } from './api.js';
import { messageOf } from './format.js';
import { showLogin } from './login.js';
import { startMesh } from './mesh.js';
import { showShell } from './shell.js';
import { startTheme } from './theme.js';

/** @import { Caller } from './types.js' */

/** @param {Caller} caller */
function enter(caller) {
  const visit = new AbortController();
  const leave = (reason = '') => {
    visit.abort();
    signOut();
    showLogin(enter, reason);
  };
  const expire = () => leave('The node no longer accepts your credentials.');
  session.addEventListener('expired', expire, { signal: visit.signal });
  startMesh(visit.signal);
  showShell(caller, visit.signal, () => leave());
}

startTheme();
signIn().then(enter, (error) => {
  const needsLogin = error instanceof ApiError && error.status === 401;
  if (needsLogin) signOut();
  showLogin(enter, needsLogin ? '' : messageOf(error));
});
