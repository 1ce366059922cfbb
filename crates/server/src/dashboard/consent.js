// Builds the commands that complete a roll which some hosts would refuse.

/**
 * @typedef {{nodes: string[], accept_loss: string[], skip_rehearsal: boolean}} MissingConsent
 * @typedef {{version: string, binary_url?: string, sha256?: string,
 *   strategy: {canary: number, on_node_failure: string}}} RollRequest
 * @typedef {{when: string, command: string}} Help
 */

/** @type {(word: string) => string} */
const shellQuote = (word) => (/^[\w/.=:,@+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/**
 * @param {RollRequest} request
 * @param {MissingConsent} consent
 * @returns {Help} The command that rolls the request's release on the nodes of `consent`.
 */
function rollHelp({ version, binary_url: url, sha256, strategy }, consent) {
  const { nodes, accept_loss: models } = consent;
  const options = {
    "--url": url,
    "--sha256": sha256,
    "--canary": strategy.canary ? String(strategy.canary) : "",
    "--on-node-failure": strategy.on_node_failure.replaceAll("_", "-"),
    "--nodes": nodes.join(","),
    "--accept-loss": models.join(","),
  };
  const words = Object.entries(options).flatMap(([flag, value]) => (value ? [flag, value] : []));
  let cost = "with every check";
  if (consent.skip_rehearsal) {
    words.push("--skip-rehearsal");
    cost = "without a rehearsal";
  }
  if (models.length) cost = `and lose data (${models.join(", ")})`;
  return {
    when: `to proceed ${cost} on ${nodes.join(", ")}`,
    command: ["aegis-updates", "roll", version, ...words].map(shellQuote).join(" "),
  };
}

/**
 * @param {RollRequest & {nodes?: string[]}} request
 * @returns {Help} The command for the form's request, to which an operator can add the flags that advice names.
 */
export function terminalHelp(request) {
  const { command } = rollHelp(request, { nodes: request.nodes ?? [], accept_loss: [], skip_rehearsal: false });
  return { when: "to roll it in a terminal, where you can add flags", command };
}

/**
 * Returns one command for each group of nodes. The nodes that need no consent come first, so that they
 * try the release with every check before any data is lost.
 * @param {RollRequest} request
 * @param {{waves: {node: string, already_there: boolean}[][], missing_consent: MissingConsent[]}} preview
 * @returns {Help[]} Empty if no host would refuse the roll.
 */
export function consentHelp(request, { waves, missing_consent: missing }) {
  if (!missing.length) return [];
  const refusing = new Set(missing.flatMap(({ nodes }) => nodes));
  const others = waves.flat().filter((it) => !it.already_there && !refusing.has(it.node));
  const checked = { nodes: others.map(({ node }) => node), accept_loss: [], skip_rehearsal: false };
  const groups = others.length ? [checked, ...missing] : missing;
  return groups.map((consent, index) => {
    const help = rollHelp(request, consent);
    return index ? { ...help, when: `only if that succeeds, ${help.when}` } : help;
  });
}
