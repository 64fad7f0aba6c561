// The colours of the map.

const COLOURS = /** @type {const} */ ([
  'map',
  'map-grid',
  'surface',
  'text',
  'muted',
  'border',
  'link',
  'vehicle',
  'handover',
  'good-mark',
  'warn-mark',
  'bad-mark',
]);
/** @typedef {Record<typeof COLOURS[number] | 'font', string>} Palette */

/**
 * The colours of the current theme.
 * @param {Element} element
 */
export function paletteOf(element) {
  const style = getComputedStyle(element);
  const colours = COLOURS.map((name) => [name, style.getPropertyValue(`--${name}`)]);
  return /** @type {Palette} */ ({ ...Object.fromEntries(colours), font: style.fontFamily });
}
