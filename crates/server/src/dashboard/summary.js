// Adds up a plan's routine findings, as the CLI does in `watch/totals.rs`.

/** @typedef {{type: string, secrets?: number, writes?: number, seconds?: number, data?: string[], location?: ?string, expires?: boolean}} FindingKind */
/** @typedef {{text: string, kind: FindingKind}} Finding */
/** @typedef {{node: string, status: string, findings: Finding[], crashes?: number}} PlanNode */

const ROUTINE = ["checked", "carried", "replayed", "held", "copied", "refused", "detail"];

/** @type {(finding: Finding) => boolean} */
export const isRoutine = ({ kind }) => ROUTINE.includes(kind.type);

/** @type {(node: PlanNode, type: string) => FindingKind[]} */
const kinds = (node, type) => node.findings.map(({ kind }) => kind).filter((kind) => kind.type === type);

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
  const [checked, held] = ["checked", "held"].map((type) => {
    const done = nodes.filter((it) => ["Updated", "RolledBack"].includes(it.status) && kinds(it, type).length > 0);
    return done.length > 1 && done.length === nodes.length ? "every node of the plan" : done.length > 0 && few(done.map((it) => it.node));
  });
  const data = [
    checked && `checked on ${checked}`,
    counted(nodes.flatMap((it) => kinds(it, "carried").slice(-1)).map((it) => it.secrets ?? 0), "secret", "kept"),
    counted(nodes.flatMap((it) => kinds(it, "replayed")).map((it) => it.writes ?? 0), "replicated write", "replayed"),
  ];
  const clients = [
    held && `held for at most ${Math.max(...nodes.flatMap((it) => kinds(it, "held")).map((it) => it.seconds ?? 0))} s on ${held}`,
    nodes.some((it) => kinds(it, "forgets").some((kind) => kind.data?.includes("logins"))) && "they must log in again",
  ];
  const copied = nodes.flatMap((it) => kinds(it, "copied"));
  const locations = [...new Set(copied.flatMap((it) => it.location ?? []))];
  const lasting = nodes.filter((it) => kinds(it, "copied").some((kind) => !kind.expires));
  const copies = [
    locations.length > 0 && `in ${few(locations)}`,
    copied.some((it) => it.expires) && "expire 7 days after the plan",
    lasting.length > 0 && `have no expiry on ${few(lasting.map((it) => it.node))}`,
  ];
  const crashed = nodes.filter((it) => it.crashes);
  const crashes = crashed.map(({ node, crashes: count = 0 }) => `${node} crashed ${["once", "twice"][count - 1] ?? `${count} times`}`);
  return [
    ["Crashes", crashes.join("; ")],
    ["Data", data.filter(Boolean).join("; ")],
    ["Copies", copies.filter(Boolean).join("; ")],
    ["Clients", clients.filter(Boolean).join("; ")],
    ["Nodes", `at most ${cost.away_most} out of service at a time, for up to ${formatDuration(cost.away_longest_ms)}`],
  ];
}
