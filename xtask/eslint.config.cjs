// ESLint's recommended rules. `src/test/scripts.rs` provides the packages through `NODE_PATH`.
const { configs } = require("@eslint/js");
const globals = require("globals");

const dashboard = ["crates/server/src/dashboard/**"];

module.exports = [
  configs.recommended,
  { files: dashboard, languageOptions: { globals: globals.browser } },
  { ignores: dashboard, languageOptions: { globals: globals.node } },
];
