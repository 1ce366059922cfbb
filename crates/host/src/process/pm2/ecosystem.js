// Evaluates an ecosystem file with PM2's own parser, and prints one application as a line of JSON.
// `ecosystem.rs` defines the result. Arguments: the `pm2` program, the file and the application's name.
"use strict";

const fs = require("fs");
const path = require("path");

const [program, file, name] = process.argv.slice(1);
const library = path.join(fs.realpathSync(program), "../../lib");
const { parseConfig } = require(path.join(library, "Common.js"));
const schema = require(path.join(library, "tools/Config.js"));

/** @type {(value: unknown) => string} */
const text = (value) => (typeof value === "object" ? JSON.stringify(value) : String(value));

/** @type {(values?: object) => Record<string, string>} */
const texts = (values) => {
  const defined = Object.entries(values ?? {}).filter(([, value]) => value !== undefined);
  return Object.fromEntries(defined.map(([key, value]) => [key, text(value)]));
};

function evaluate() {
  const config = parseConfig(fs.readFileSync(file), file);
  const app = [config.apps ?? config.pm2 ?? config].flat().find((it) => String(it.name) === name);
  if (!app) return null;
  const { args, env, ...other } = app;
  const words = schema.validateJSON({ script: "any", args }).config.args ?? [];
  const profiles = Object.keys(other).filter((key) => key.startsWith("env_"));
  return {
    settings: { arguments: words.map(text), variables: texts(env) },
    profiles: Object.fromEntries(profiles.map((key) => [key, texts(other[key])])),
    other: texts(other),
  };
}

/**
 * Returns the keys that change if every missing variable of the shell has a value.
 * @param {NonNullable<ReturnType<typeof evaluate>>} first
 * @returns {string[]}
 */
function computedKeys(first) {
  /** @type {(app: typeof first) => Record<string, string>[]} */
  const groups = ({ settings, profiles }) => [{ args: text(settings.arguments) }, settings.variables, ...Object.values(profiles)];
  process.env = new Proxy({ ...process.env }, { get: (env, key) => Reflect.get(env, key) ?? "7" });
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
  result = app ? { Ok: { ...app, computed: computedKeys(app) } } : { Err: "NoSuchApp" };
} catch (error) {
  // The message can quote the file, which holds secrets.
  result = { Err: { Throws: error instanceof Error ? String(Reflect.get(error, "code") ?? error.name) : "Error" } };
}
process.stdout.write(`\n${JSON.stringify(result)}\n`, () => process.exit(0));
