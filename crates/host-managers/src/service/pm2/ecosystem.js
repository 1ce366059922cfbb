// Evaluates an ecosystem file with PM2's own parser, and prints one application as a line of JSON.
// `ecosystem.rs` defines the result. Arguments: the `pm2` program, the file and the application's name.
"use strict";

const fs = require("fs");
const path = require("path");

const [program, file, name] = process.argv.slice(1);
const library = path.join(fs.realpathSync(program), "../../lib");
const { parseConfig } = require(path.join(library, "Common.js"));
const schema = require(path.join(library, "tools/Config.js"));

// They arrive in one variable, so that they cannot change how Node.js starts.
const { STORED_VARIABLES, ...own } = process.env;
const shell = { ...own, ...JSON.parse(STORED_VARIABLES ?? "{}") };
process.env = { ...shell };

/** @type {(value: unknown) => string} */
const text = (value) => (typeof value === "object" ? JSON.stringify(value) : String(value));

/** @type {(values?: object) => Record<string, string>} */
const texts = (values) => {
  const defined = Object.entries(values ?? {}).filter(([, value]) => value !== undefined);
  return Object.fromEntries(defined.map(([key, value]) => [key, text(value)]));
};

let isUtf16 = false;

function evaluate() {
  const bytes = fs.readFileSync(file);
  isUtf16 = bytes.includes(0);
  const config = parseConfig(bytes, file);
  const app = [config.apps ?? config.pm2 ?? config].flat().find((it) => String(it.name) === name);
  if (!app) return null;
  const { args, env, ...other } = app;
  const { max_memory_restart, min_uptime } = other;
  const parsed = schema.validateJSON({ script: "any", args, max_memory_restart, min_uptime }).config;
  // `pm2 start` passes on what the file has added to its environment, as dotenv does.
  const loaded = Object.entries(process.env).filter(([key, value]) => shell[key] !== value && !other.filter_env);
  const profiles = Object.fromEntries(Object.entries(other).filter(([key]) => key.startsWith("env_")));
  // `--env NAME` also adds the variables of `deploy.NAME` that `env` lacks.
  for (const [target, deploy] of Object.entries(config.deploy ?? {})) {
    const added = Object.entries(deploy?.env ?? {}).filter(([key]) => env?.[key] === undefined);
    if (added.length > 0) profiles[`env_${target}`] = { ...Object.fromEntries(added), ...profiles[`env_${target}`] };
  }
  return {
    settings: { arguments: (parsed.args ?? []).map(text), variables: texts({ ...Object.fromEntries(loaded), ...env }) },
    profiles: Object.fromEntries(Object.entries(profiles).map(([key, values]) => [key, texts(values)])),
    other: texts({ ...other, max_memory_restart: parsed.max_memory_restart, min_uptime: parsed.min_uptime }),
  };
}

/** @type {string[]} */
const missing = [];

/**
 * Returns the keys that change if every missing variable of the shell has a value.
 * @param {NonNullable<ReturnType<typeof evaluate>>} first
 * @returns {string[]}
 */
function computedKeys(first) {
  /** @type {(app: typeof first) => Record<string, string>[]} */
  const groups = ({ settings, profiles }) => [{ args: text(settings.arguments) }, settings.variables, ...Object.values(profiles)];
  /** @type {(key: string | symbol) => string} */
  const supply = (key) => {
    missing.push(String(key));
    return "7";
  };
  process.env = new Proxy({ ...process.env }, { get: (env, key) => Reflect.get(env, key) ?? supply(key) });
  try {
    const second = groups(evaluate() ?? first);
    return groups(first).flatMap((one, at) => Object.keys({ ...one, ...second[at] }).filter((key) => one[key] !== second[at][key]));
  } catch {
    return groups(first).flatMap(Object.keys);
  }
}

let result;
try {
  const app = evaluate();
  result = app ? { Ok: { ...app, computed: computedKeys(app), missing } } : { Err: "NoSuchApp" };
} catch (error) {
  // The message can quote the file, which holds secrets.
  const kind = error instanceof Error ? String(Reflect.get(error, "code") ?? error.name) : "Error";
  result = { Err: { Throws: isUtf16 ? `${kind}, because PM2 needs UTF-8 and not UTF-16` : kind } };
}
process.stdout.write(`\n${JSON.stringify(result)}\n`, () => process.exit(0));
