// Line icons on a grid of 24.

import { svg } from '../dom.js';

const PATHS = {
  ban: 'M12 3a9 9 0 100 18 9 9 0 000-18zM5.7 5.7l12.6 12.6',
  bars: 'M5 20v-7M12 20V4M19 20V9',
  bell: 'M4 17l2-3v-4a6 6 0 0112 0v4l2 3zM10 20.5h4',
  book: 'M5 4h14v17H5zM9 9h6M9 13h6M9 17h3',
  bookmark: 'M6 4h12v17l-6-4-6 4z',
  braces: 'M9 4C4 4 9 12 4 12c5 0 0 8 5 8M15 4c5 0 0 8 5 8-5 0 0 8-5 8',
  car: 'M3 17v-5l3-7h12l3 7v5zM3 12h18M6 17v3M18 17v3M7 14.5h1M16 14.5h1',
  check: 'M4 4h16v16H4zM8 12l3 3 5-6',
  close: 'M6 6l12 12M18 6L6 18',
  contrast: 'M20 14.5A8.5 8.5 0 019.5 4 8.5 8.5 0 1020 14.5z',
  copy: 'M4 4h12v12H4zM20 8v12H8',
  database: 'M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0',
  export: 'M12 3v11M7 10l5 5 5-5M4 15v5h16v-5',
  feed: 'M5 4a15 15 0 0115 15M5 11a8 8 0 018 8M5 18.5h.5',
  file: 'M6 3h8l5 5v13H6zM14 3v5h5',
  fit: 'M4 9V4h5M15 4h5v5M20 15v5h-5M9 20H4v-5',
  funnel: 'M3 5h18l-7 8v7l-4-2v-5z',
  inbox: 'M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5',
  key: 'M8 11a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM11.5 12.5L20 4M16 8l3 3',
  layers: 'M12 4l9 5-9 5-9-5zM3 15l9 5 9-5',
  leave: 'M10 4H4v16h6M10 12h11M17 8l4 4-4 4',
  left: 'M15 6l-6 6 6 6',
  list: 'M9 6h11M9 12h11M9 18h11M4 6h1M4 12h1M4 18h1',
  map: 'M3 6l6-2 6 2 6-2v14l-6 2-6-2-6 2zM9 4v14M15 6v14',
  menu: 'M4 6h16M4 12h16M4 18h16',
  minus: 'M5 12h14',
  plus: 'M5 12h14M12 5v14',
  refresh: 'M20 4v5h-5M19.5 9A8 8 0 1020 13',
  right: 'M9 6l6 6-6 6',
  search: 'M10.5 4a6.5 6.5 0 100 13 6.5 6.5 0 000-13zM15.5 15.5L20 20',
  server: 'M4 4h16v6H4zM4 14h16v6H4zM8 7h.5M8 17h.5',
  shield: 'M12 3l8 3v6c0 4-3 7-8 9-5-2-8-5-8-9V6zM9 12l2 2 4-4',
  sliders: 'M4 7h16M4 17h16M9 4v6M15 14v6',
  swap: 'M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4',
  terminal: 'M3 5h18v14H3zM7 10l3 2-3 2M13 15h4',
  up: 'M6 15l6-6 6 6',
  user: 'M12 4a4 4 0 100 8 4 4 0 000-8zM4 21c0-8 16-8 16 0',
  warning: 'M12 4l9 16H3zM12 10v4M12 17h.1',
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  const props = { class: 'icon', viewBox: '0 0 24 24', 'aria-hidden': 'true' };
  return svg('svg', props, svg('path', { d: PATHS[name] }));
}
