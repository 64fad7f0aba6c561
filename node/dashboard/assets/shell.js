// The frame around every page: menu, search, the state of the mesh, and routing.

import { hasCredentials, may } from './api.js';
import { fill, h, patch } from './dom.js';
import { count, duration, plural } from './format.js';
import { currentRoute, href } from './links.js';
import { backgroundInterval, watchMesh } from './mesh.js';
import { askAllNow, isLargeMesh } from './pace.js';
import { ROUTES } from './routes.js';
import { toggleTheme } from './theme.js';
import { closeDialogs, toasts } from './ui/dialog.js';
import { iconButton, input } from './ui/forms.js';
import { icon } from './ui/icons.js';
import { badge, empty, heading, notice } from './ui/widgets.js';

/** @import { Caller } from './types.js' */

/**
 * @param {Caller} caller
 * @param {AbortSignal} signal Aborted on sign-out.
 * @param {() => void} leave
 */
export function showShell(caller, signal, leave) {
  const main = h('main', { tabindex: -1 });
  const menu = sidebar(signal);
  const menuButton = iconButton('menu', 'Menu', () => openMenu(!menu.classList.contains('open')));
  menuButton.classList.add('menu-button');
  const skip = h(
    'button',
    { class: 'button skip', onclick: () => main.focus() },
    'Skip to content',
  );
  const { health, outage } = meshState(signal);
  let visit = new AbortController();

  /** @param {boolean} isOpen */
  function openMenu(isOpen) {
    menu.classList.toggle('open', isOpen);
    menuButton.setAttribute('aria-expanded', String(isOpen));
    if (isOpen) menu.querySelector('a')?.focus();
  }

  function endVisit() {
    visit.abort();
    closeDialogs();
  }

  function route() {
    endVisit();
    visit = new AbortController();
    openMenu(false);
    const { page, params } = currentRoute();
    const found = Object.values(ROUTES)
      .flat()
      .find((it) => it.path === page);
    for (const link of menu.querySelectorAll('nav a')) {
      const isCurrent = link.getAttribute('href') === href(found?.parent ?? page);
      link.setAttribute('aria-current', isCurrent ? 'page' : 'false');
    }
    document.title = `${found?.title ?? 'Not found'} · Verge`;
    const root = h('div', { class: 'page' });
    fill(main, root);
    if (found?.role && !may(found.role))
      fill(root, heading(found.title), empty(`This page needs the role ${found.role}.`));
    else if (found) found.show({ root, params, signal: visit.signal });
    else fill(root, heading('Not found'), empty('The dashboard has no page at this address.'));
  }

  fill(toasts);
  fill(
    document.body,
    skip,
    menu,
    h(
      'div',
      {
        class: 'content',
        onpointerdown: (event) => {
          if (!event.composedPath().includes(menuButton)) openMenu(false);
        },
      },
      h(
        'header',
        { class: 'topbar' },
        menuButton,
        searchForm(signal),
        health,
        askAllButton(signal),
        iconButton('contrast', 'Switch between light and dark', toggleTheme),
        h('div', { class: 'caller' }, h('bdi', {}, caller.name), h('small', {}, caller.role)),
        hasCredentials() && iconButton('leave', 'Sign out', leave),
      ),
      outage,
      main,
    ),
    toasts,
  );

  menu.addEventListener('keydown', (event) => {
    if (event.key !== 'Escape') return;
    openMenu(false);
    menuButton.focus();
  });
  // A link to the open page raises no hashchange.
  menu.addEventListener('click', () => openMenu(false));
  addEventListener(
    'hashchange',
    () => {
      route();
      main.focus();
      scrollTo(0, 0);
    },
    { signal },
  );
  signal.addEventListener('abort', endVisit);
  route();
}

/** @param {AbortSignal} signal */
function sidebar(signal) {
  const self = h('footer');
  watchMesh(signal, (mesh) => patch(self, mesh.self && ['Served by ', h('bdi', {}, mesh.self)]));
  const groups = Object.entries(ROUTES).flatMap(([group, routes]) => [
    h('p', {}, group),
    ...routes
      .filter((it) => may(it.role ?? 'viewer'))
      .map((it) => it.icon && h('a', { href: href(it.path) }, icon(it.icon), it.title)),
  ]);
  return h(
    'aside',
    { class: 'sidebar' },
    h(
      'div',
      { class: 'brand' },
      h('img', { src: 'assets/logo.svg', alt: '', width: 28, height: 28 }),
      'Verge',
    ),
    h('nav', { 'aria-label': 'Pages' }, groups),
    self,
  );
}

/** @param {AbortSignal} signal */
function searchForm(signal) {
  const label = 'Find a vehicle';
  const text = input({ type: 'search', placeholder: label, 'aria-label': label });
  document.addEventListener(
    'keydown',
    (event) => {
      const isTyping = document.activeElement?.matches('input, textarea, select');
      if (event.key !== '/' || isTyping || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      text.focus();
    },
    { signal },
  );
  return h(
    'form',
    {
      class: 'search',
      role: 'search',
      onsubmit: (event) => {
        event.preventDefault();
        location.hash = href('clients', { search: text.value.trim() });
        text.value = '';
      },
    },
    icon('search'),
    text,
    h('kbd', { 'aria-hidden': 'true' }, '/'),
  );
}

/**
 * Shown in a large mesh, whose polls are rare.
 * @param {AbortSignal} signal
 */
function askAllButton(signal) {
  const element = iconButton('refresh', 'Ask all nodes now', askAllNow);
  element.hidden = true;
  watchMesh(signal, () => {
    element.hidden = !isLargeMesh();
    const age = duration(backgroundInterval() / 1000);
    element.title = `Ask all nodes now. Figures can be ${age} old.`;
  });
  return element;
}

/** @param {AbortSignal} signal */
function meshState(signal) {
  const health = h('a', { class: 'health', href: href('nodes') });
  const outage = h('div', { class: 'outage', role: 'alert' });
  watchMesh(signal, ({ nodes, error }) => {
    const alive = nodes.filter((node) => node.state === 'alive').length;
    const summary =
      alive === nodes.length
        ? badge('good', `${plural(alive, 'node')} alive`)
        : badge('warn', `${count(alive)} of ${plural(nodes.length, 'node')} alive`);
    patch(health, error ? badge('bad', 'No connection') : summary);
    patch(outage, error && notice('bad', error, ' What you see may be out of date. Trying again…'));
  });
  return { health, outage };
}
