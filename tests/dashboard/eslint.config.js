// ESLint's rules for all JavaScript in the repository. `.ci/lint-scripts.sh` runs it.

import { createRequire } from 'node:module';

const require = createRequire(`${process.env.VERGE_NPM_DIR}/`);
const globals = require('globals');

const MARKUP_SINKS = [
  'innerHTML',
  'outerHTML',
  'insertAdjacentHTML',
  'setHTMLUnsafe',
  'createContextualFragment',
  'srcdoc',
];

export default [
  require('@eslint/js').configs.recommended,
  {
    rules: {
      eqeqeq: 'error',
      'max-lines': ['error', 400],
      'no-eval': 'error',
      'no-new-func': 'error',
      'no-var': 'error',
      'prefer-const': 'error',
    },
  },
  {
    files: ['node/dashboard/**'],
    languageOptions: { globals: globals.browser },
    rules: {
      'no-restricted-properties': [
        'error',
        ...MARKUP_SINKS.map((property) => ({ property, message: 'Build elements with dom.js.' })),
      ],
    },
  },
  { ignores: ['node/dashboard/**'], languageOptions: { globals: globals.node } },
  // The tests also hold functions that run in the page.
  { files: ['tests/dashboard/**'], languageOptions: { globals: globals.browser } },
];
