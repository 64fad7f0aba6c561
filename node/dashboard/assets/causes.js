// The names of the cause codes of ETSI TS 102 894-2.

/** @type {Record<number, string>} */
const CAUSES = {
  1: 'Traffic',
  2: 'Accident',
  3: 'Roadworks',
  6: 'Slippery road',
  9: 'Road surface',
  10: 'Obstacle',
  11: 'Animal on the road',
  12: 'People on the road',
  14: 'Wrong-way driver',
  15: 'Rescue work',
  17: 'Extreme weather',
  18: 'Poor visibility',
  19: 'Precipitation',
  26: 'Slow vehicle',
  27: 'End of a queue',
  91: 'Breakdown',
  92: 'Crash',
  93: 'Medical emergency',
  94: 'Stationary vehicle',
  95: 'Emergency vehicle',
  96: 'Dangerous curve',
  97: 'Collision risk',
  98: 'Signal violation',
  99: 'Dangerous situation',
};

/** @param {{ cause: number | null }} warning */
export function causeOf({ cause }) {
  return cause === null ? 'Warning' : (CAUSES[cause] ?? `Cause ${cause}`);
}
