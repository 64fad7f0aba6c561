// Light and dark. The system decides until the operator does.

const STORAGE_KEY = 'verge.theme';
const system = matchMedia('(prefers-color-scheme: dark)');

/** Raises `change`, for drawings that CSS does not recolour. */
export const theme = new EventTarget();

export function startTheme() {
  system.addEventListener('change', apply);
  apply();
}

export function toggleTheme() {
  const wantsDark = document.documentElement.dataset.theme !== 'dark';
  if (wantsDark === system.matches) localStorage.removeItem(STORAGE_KEY);
  else localStorage.setItem(STORAGE_KEY, wantsDark ? 'dark' : 'light');
  apply();
}

function apply() {
  const chosen = localStorage.getItem(STORAGE_KEY);
  document.documentElement.dataset.theme = chosen ?? (system.matches ? 'dark' : 'light');
  theme.dispatchEvent(new Event('change'));
}
