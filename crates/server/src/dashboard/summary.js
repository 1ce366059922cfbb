// Adds up a plan's routine findings, as the CLI does in `watch/totals.rs`. The patterns are those of `data::routine`.

/** @typedef {{node: string, status: string, data_notes: string[], crashes?: number}} PlanNode */

const CHECKED = /^checked after the restart$/;
const CARRIED = /^carried (\d*).* across the restart$/;
const REPLAYED = /^replicated writes stored and replayed: (\d+)$/;
const HELD = /^clients were held for at most (\d+) s$/;
const DETAILS = [
  /^the new binary reports version /,
  /^restarting on the old binary took under /,
  /^found .* to carry across the restart$/,
  /^the old binary cannot read the .*, so a rollback converts them$/,
  /^statements are steady: /,
];

/** @type {(note: string) => boolean} */
export const isRoutine = (note) => [CHECKED, CARRIED, REPLAYED, HELD, ...DETAILS].some((pattern) => pattern.test(note));

/** @type {(node: PlanNode, pattern: RegExp) => number[]} */
const figures = (node, pattern) => node.data_notes.filter((note) => pattern.test(note)).map((note) => Number(pattern.exec(note)?.[1] ?? 0));

/** @type {(counts: number[], noun: string, verb: string) => string} */
const counted = (counts, noun, verb) => {
  const count = counts.reduce((sum, it) => sum + it, 0);
  return count ? `${count} ${noun}${count === 1 ? "" : "s"} ${verb}` : "";
};

/**
 * @param {{nodes: PlanNode[], ended_at: ?string, cost: {away_most: number, away_longest_ms: number}}} plan
 * @param {(names: string[]) => string} few
 * @param {(ms: number) => string} formatDuration
 * @returns {[string, string][]} Entries for a definition list.
 */
export function summaryEntries({ nodes, ended_at: endedAt, cost }, few, formatDuration) {
  if (!endedAt || !cost.away_most) return [];
  const [checked, held] = [CHECKED, HELD].map((pattern) => {
    const done = nodes.filter((it) => ["Updated", "RolledBack"].includes(it.status) && figures(it, pattern).length > 0);
    return done.length > 1 && done.length === nodes.length ? "every node of the plan" : done.length > 0 && few(done.map((it) => it.node));
  });
  const data = [
    checked && `checked on ${checked}`,
    counted(nodes.flatMap((it) => figures(it, CARRIED).slice(-1)), "secret", "kept"),
    counted(nodes.flatMap((it) => figures(it, REPLAYED)), "replicated write", "replayed"),
  ];
  const clients = [
    held && `held for at most ${Math.max(...nodes.flatMap((it) => figures(it, HELD)))} s on ${held}`,
    nodes.some((it) => figures(it, /^a restart forgets: .*logins/).length > 0) && "they must log in again",
  ];
  const crashed = nodes.filter((it) => it.crashes);
  const crashes = crashed.map(({ node, crashes: count = 0 }) => `${node} crashed ${["once", "twice"][count - 1] ?? `${count} times`}`);
  return [
    ["Crashes", crashes.join("; ")],
    ["Data", data.filter(Boolean).join("; ")],
    ["Clients", clients.filter(Boolean).join("; ")],
    ["Rotation", `at most ${cost.away_most} out at a time, for up to ${formatDuration(cost.away_longest_ms)}`],
  ];
}
