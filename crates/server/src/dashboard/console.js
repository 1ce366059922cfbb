// Navigation and the read-only views: the roll history, one roll, and one node. The URL fragment selects the view.

import {
  $, Refused, addView, ask, canOperate, capital, causeOf, complain, describeDaemon, element, few, fill, isUnreachable, line,
  person, read, told as formatDuration, track, tracks, withCode, zoneOf,
} from "./page.js";
import { isRoutine, summaryEntries } from "./summary.js";

/**
 * @typedef {{node: string, status: string, detail: ?string, findings: import("./summary.js").Finding[],
 *   rollback_target: ?{version: string}}} PlanNode
 * @typedef {{id: string, kind: string, version: ?string, status: string, detail: ?string, creator: string,
 *   approved_by: string[], created_at: ?string, ended_at: ?string, took_ms: ?number, takes_back: ?string,
 *   nodes: PlanNode[], data_policy: ?{skip_rehearsal: boolean, rehearse_only: boolean}}} Plan
 * @typedef {{at: string, actor: string, reason: ?string, told: ?string, fact: object}} JournalRecord
 */

const PLANS_PER_PAGE = 20;
const JOURNAL_PAGES_PER_REFRESH = 5;
const PLAN_LOG_LINES = 300;
const NODE_LOG_LINES = 30;
/** The classes of a failure that stops or prevents a rehearsal. */
const STAGING_FAILURES = ["staging_failed", "disk_full"];
/** The label and badge class of each plan status. */
const STATUSES = {
  Pending: ["Pending", ""],
  InProgress: ["In progress", "busy"],
  Paused: ["Paused", "warn"],
  RollingBack: ["Rolling back", "warn"],
  Completed: ["Completed", "good"],
  Failed: ["Failed", "bad"],
  RolledBack: ["Rolled back", "warn"],
  Cancelled: ["Cancelled", ""],
};
/** The label of each value of `on_node_failure`. The first is the default. */
export const FAILURE_POLICIES = {
  rollback_node: "Roll back that node and stop",
  rollback_all: "Roll back all nodes",
  pause: "Pause for an operator",
};

/**
 * The records loaded so far for the most recently opened plan.
 * @type {{plan: ?string, cursor: ?string, records: JournalRecord[]}}
 */
let journal = { plan: null, cursor: null, records: [] };
/** @type {Map<string, Plan>} The newest completed rollback of each plan, among the plans read so far. */
const rollbacks = new Map();

/** @type {(text: string, href: string) => HTMLElement} */
const link = (text, href) => element("a", { href }, text);
/** @type {(text: string, className: string) => HTMLElement} */
const span = (text, className) => element("span", { className }, ...withCode(text));
/** @type {(time: ?string) => string} */
const formatTime = (time) => (time ? new Date(time).toLocaleString([], { dateStyle: "medium", timeStyle: "short" }) : "");
/** @type {(status: string) => string} */
const formatNodeStatus = (status) => status.replace(/(?<=.)[A-Z]/g, " $&").toLowerCase();
/** @type {(loss: {model: string, records: ?number, cause: string}) => string} */
const describeLoss = ({ model, records, cause }) =>
  `${model}: ${records ?? "unknown number of"} ${records === 1 ? "record" : "records"} ` +
  `(${["restart", "store_full"].includes(cause) ? "" : "possible loss, "}${cause.replace("_", " ")})`;

/**
 * Builds a definition list, omitting entries that have no value.
 * @param {[string, ?(string | Node)][]} entries
 * @returns {HTMLElement}
 */
export function definitionList(entries) {
  const present = entries.filter(([, value]) => value);
  return element("dl", {}, ...present.flatMap(([term, value]) =>
    [element("dt", {}, term), element("dd", {}, ...(value instanceof Node ? [value] : withCode(value)))]));
}

/**
 * @param {{canary: number, on_node_failure: string, hard_fork?: boolean}} strategy
 * @param {number} nodeCount
 * @returns {[string, ?string][]} Entries for a definition list.
 */
export function strategyEntries({ canary, on_node_failure: policy, hard_fork: isHardFork }, nodeCount) {
  const pause = canary < nodeCount ? `Pause after ${canary} ${canary === 1 ? "node" : "nodes"}` : "No pause: it includes every node";
  return [["Canary", canary ? pause : null], ["If a node fails", FAILURE_POLICIES[isHardFork ? "rollback_all" : policy]]];
}

/**
 * Lists each distinct text once, with the nodes that it applies to.
 * @param {Plan} plan
 * @param {(node: PlanNode) => (?string)[]} textsOf
 * @returns {[string, string][]}
 */
function groupNodes({ nodes }, textsOf) {
  const groups = new Map();
  for (const node of nodes) {
    for (const text of textsOf(node).filter(Boolean)) groups.set(text, [...(groups.get(text) ?? []), node.node]);
  }
  const describe = (names) => (names.length > 1 && names.length === nodes.length ? `all ${names.length} nodes` : few(names));
  return [...groups].map(([text, names]) => [text, describe(names)]);
}

/** @param {Plan} plan */
function dataFindings(plan) {
  const findings = groupNodes(plan, (node) => node.findings.filter((it) => plan.data_policy?.rehearse_only || !isRoutine(it)).map((it) => it.text));
  return [...new Set(findings.map(([, nodes]) => nodes))].flatMap((group) => {
    const rows = findings.filter(([, nodes]) => nodes === group).map(([note]) => element("li", {}, ...withCode(note)));
    return [element("h3", {}, `Data on ${group}`), element("ul", { className: "findings" }, ...rows)];
  });
}

/**
 * Shows the plan's reason, and any node failure that the reason does not include.
 * @param {Plan} plan
 */
function reasons(plan) {
  const tone = plan.nodes.some((node) => node.class) || plan.status === "Failed" ? "bad" : "";
  const show = (cause) => element("div", { className: `notice ${tone}` }, element("p", {}, ...withCode(cause)));
  const failed = plan.nodes.filter((node) => node.class && node.detail);
  const isIncluded = (node) => causeOf(plan).includes(causeOf(node));
  const others = groupNodes(plan, (node) => (failed.includes(node) && !isIncluded(node) ? [causeOf(node)] : []));
  return [
    ...(plan.detail ? [show(causeOf(plan))] : []),
    ...others.map(([cause, nodes]) => show(`On ${nodes}: ${cause}`)),
  ];
}

/**
 * Describes the versions that a rollback restores. Only the newest update has an estimate.
 * @param {Plan} plan
 * @param {?object} newest The summary's `newest_update`.
 * @returns {[string, ?(string | Node)][]} Entries for a definition list.
 */
function rollbackEntries(plan, newest) {
  const versions = (binaryOf) =>
    groupNodes(plan, (node) => [binaryOf(node)?.version]).map(([version, nodes]) => `${version} on ${nodes}`).join("; ");
  if (plan.kind === "rollback") return [[plan.status === "Completed" ? "Returned to" : "Target", versions((node) => node.target)]];
  if (plan.kind !== "update" || plan.data_policy?.rehearse_only) return [];
  const update = newest?.plan === plan.id ? newest : null;
  const isChanged = (node) => node.rollback_target?.digest !== node.target?.digest;
  const previous = (applies) => versions((node) => (isChanged(node) && applies(node) ? node.rollback_target : null));
  const target = previous((node) => (plan.ended_at ? update?.back.includes(node.node) : node.status !== "RolledBack"));
  const outlook = target && [
    `Returns to ${target}${plan.ended_at ? `, in about ${formatDuration(update.back_takes_ms)}` : ""}.`,
    plan.point_of_no_return && !plan.ended_at && "It is possible only until the first node restarts.",
    update?.gives_up_writes_on.length && `Data written to ${few(update.gives_up_writes_on)} since the update would be lost.`,
    update?.back_to_revoked && `That release is revoked (${update.back_to_revoked}).`,
  ].filter(Boolean).join(" ");
  const rollback = update?.taken_back_by ?? rollbacks.get(plan.id)?.id;
  return [
    ["Previous version", target ? null : previous((node) => node.status === "Updated")],
    [hasStoppedEarly(plan) ? "Left at" : "Rolled back to", previous((node) => node.status === "RolledBack")],
    ["Rollback", update?.past_no_return ? "Not possible: the update changed the data irreversibly." : outlook],
    ["Rollback plan", rollback && rollback !== plan.id ? link(rollback, `#${rollback}`) : null],
  ];
}

/**
 * Whether the plan ended as `RolledBack` at its first node, which may never have restarted.
 * @param {Plan} plan
 */
function hasStoppedEarly({ status, turned_for: cause, nodes }) {
  const mayPrecedeRestart = ["staging_failed", "drain_failed", "flush_failed", "apply_failed", "disk_full"].includes(cause);
  return status === "RolledBack" && mayPrecedeRestart && nodes.filter((node) => node.status === "RolledBack").length === 1;
}

/** @param {Plan} plan */
function statusBadge(plan) {
  if (plan.outcome.endsWith("_with_loss")) return span(`${STATUSES[plan.status][0]} with a loss`, "badge bad");
  const rollback = plan.status === "Completed" && rollbacks.get(plan.id);
  if (rollback) {
    const isUndone = ({ node, status }) => status !== "Updated" || rollback.nodes.some((it) => it.node === node && it.status !== "Skipped");
    return span(`${plan.nodes.every(isUndone) ? "Rolled back" : "Partly rolled back"} by ${rollback.id}`, "badge warn");
  }
  const [label, tone] = hasStoppedEarly(plan) ? ["Stopped", "warn"] : STATUSES[plan.status] ?? [plan.status, ""];
  return span(label, `badge ${tone}`);
}

/** @param {Plan} plan */
function planTitle(plan) {
  if (plan.kind === "rollback") return `Rollback of ${plan.takes_back}`;
  if (plan.kind !== "update") return capital(plan.kind);
  return `${plan.data_policy?.rehearse_only ? "Rehearsal of" : "Update to"} ${plan.version}`;
}

/** @type {(id: string) => number} */
const planNumber = (id) => Number(id.slice("p-".length));

/**
 * Reads one page of plans, and remembers the rollbacks among them.
 * @param {string} [cursor] Reads only the plans that are older than this plan ID.
 */
async function readPlans(cursor) {
  const page = await read(`/plans?limit=${PLANS_PER_PAGE}${cursor ? `&cursor=${cursor}` : ""}`);
  for (const plan of page.plans.filter((it) => it.takes_back && it.status === "Completed")) {
    const known = rollbacks.get(plan.takes_back);
    if (!known || planNumber(known.id) < planNumber(plan.id)) rollbacks.set(plan.takes_back, plan);
  }
  return page;
}

/** @type {(id: string) => Promise<object>} A plan does not name its rollback, so this searches the page that follows it. */
const findRollbacksFrom = (id) => readPlans(`p-${planNumber(id) + PLANS_PER_PAGE}`);

/**
 * @param {string} [cursor] Lists only the plans that are older than this plan ID.
 * @returns {Promise<Node[]>}
 */
async function historyView(cursor) {
  const [page] = await Promise.all([readPlans(cursor), cursor && findRollbacksFrom(cursor)]);
  const rows = page.plans.map((/** @type {Plan} */ plan) => {
    const facts = [plan.id, formatTime(plan.created_at), person(plan.creator), plan.took_ms && formatDuration(plan.took_ms)];
    return element("li", {}, element("a", { href: `#${plan.id}` },
      span(planTitle(plan), "name"), statusBadge(plan), span(facts.filter(Boolean).join(" · "), "faint")));
  });
  return [
    element("h2", {}, "History"),
    rows.length ? element("ul", { className: "history" }, ...rows) : line("No rolls yet.", "faint"),
    element("p", {}, page.next_cursor ? link("Older rolls", `#history/${page.next_cursor}`) : ""),
  ];
}

/**
 * Appends the plan's new records to `journal`. A long journal takes several refreshes to load.
 * @param {string} plan
 * @returns {Promise<boolean>} Whether all records are loaded.
 */
async function loadJournal(plan) {
  if (journal.plan !== plan) journal = { plan, cursor: null, records: [] };
  for (let count = 0; count < JOURNAL_PAGES_PER_REFRESH; count++) {
    const cursor = journal.cursor ? `&cursor=${journal.cursor}` : "";
    const page = await ask("GET", `/journal?order=oldest&limit=1000&plan=${plan}${cursor}`);
    journal.records.push(...page.records);
    journal.cursor = page.seen ?? journal.cursor;
    if (!page.next_cursor) return true;
  }
  return false;
}

/**
 * Draws each node's steps on a shared time axis, in the order in which the nodes started.
 * @param {Plan} plan
 * @param {JournalRecord[]} records
 * @returns {Node[]}
 */
function timeline(plan, records) {
  const stepsByNode = tracks(records);
  const stepsOf = (/** @type {PlanNode} */ node) => stepsByNode.get(node.node) ?? [];
  const steps = plan.nodes.flatMap(stepsOf);
  const end = plan.ended_at ? Date.parse(plan.ended_at) : Date.now();
  const from = Math.min(end, ...steps.map((step) => step.begin));
  const until = Math.max(from, ...steps.map((step) => step.end ?? end));
  const startOf = (/** @type {PlanNode} */ node) => stepsOf(node)[0]?.begin ?? Number.MAX_SAFE_INTEGER;
  const rows = plan.nodes.toSorted((a, b) => startOf(a) - startOf(b)).map((node) => {
    const isUntouched = plan.ended_at && ["Pending", "Staging", "Staged"].includes(node.status);
    const isLeftAsBefore = node.status === "RolledBack" && hasStoppedEarly(plan);
    const status = isUntouched || isLeftAsBefore ? "not changed" : formatNodeStatus(node.status);
    const isLost = !plan.ended_at && isUnreachable(node.node);
    return element("li", { className: isLost ? "unreachable" : "" }, link(node.node, `#node/${node.node}`),
      isLost ? span(`daemon unreachable (last status: ${status})`, "doing") : span(status, "faint"), track(stepsOf(node), from, until));
  });
  const keys = [["out", "updating"], ["in", "soaking"], ["failed", "failed"]]
    .map(([className, label]) => element("span", {}, element("i", { className }), ` ${label}`));
  return [
    element("h3", {}, steps.length ? `Timeline (${formatDuration(until - from)})` : "Timeline"),
    element("ul", { className: "timeline" }, ...rows),
    steps.length ? element("p", { className: "legend" }, ...keys) : line("No node steps are recorded.", "faint"),
  ];
}

/**
 * @param {Plan} plan
 * @param {JournalRecord[]} records
 * @returns {Node[]}
 */
function planLog(plan, records) {
  const described = records.filter((record) => record.told);
  const rows = described.slice(-PLAN_LOG_LINES).map((record) => {
    const { at, actor, reason, told: sentence } = record;
    // The plan's reason can be long, and is already shown above the timeline.
    const [entry, shown] = [causeOf(record, "told"), causeOf(plan)];
    const text = entry === shown ? entry.split(": ")[0] : shown ? entry.replace(`: ${shown}`, "") : entry;
    const by = actor.startsWith("member") ? "" : ` (${person(actor)})`;
    const why = reason && !sentence.includes(reason) ? `: ${reason}` : "";
    return element("li", {}, element("time", { dateTime: at, title: at }, new Date(at).toLocaleTimeString()), span(text + by + why, ""));
  });
  const truncated = described.length > rows.length
    ? [element("p", { className: "faint" }, `Showing the last ${rows.length} entries. For the rest, run `,
      element("code", {}, `aegis-updates journal list --plan ${plan.id}`))]
    : [];
  return [element("h3", {}, "Log"), ...truncated, element("ol", { className: "log" }, ...rows)];
}

/**
 * @param {string} id
 * @param {object} summary
 * @returns {Promise<Node[]>}
 */
async function planView(id, summary) {
  /** @type {{plan: Plan}} */
  const { plan } = await read(`/plans/${id}`);
  const mayBeRolledBack = plan.kind === "update" && plan.ended_at;
  const [isLoaded] = await Promise.all([loadJournal(id), mayBeRolledBack && findRollbacksFrom(id)]);
  return [
    element("h2", {}, `${plan.id}: ${planTitle(plan)} `, statusBadge(plan)),
    ...reasons(plan),
    definitionList([
      ["Created", `${formatTime(plan.created_at)} by ${person(plan.creator)}`],
      ["Approved by", plan.approved_by.join(", ")],
      ["Duration", plan.took_ms == null ? null : formatDuration(plan.took_ms)],
      ...summaryEntries(plan, few, formatDuration),
      ...(plan.kind === "update" ? strategyEntries(plan.strategy, plan.nodes.length || Infinity) : []),
      ...rollbackEntries(plan, summary.newest_update),
      ["Accepted loss", [...new Set([plan.data_policy, plan.rollback_data_policy].flatMap((policy) => policy?.accept_loss ?? []))].join(", ")],
    ]),
    ...dataFindings(plan),
    line(isLoaded ? "" : "Loading more of the journal…", "faint"),
    ...timeline(plan, journal.records),
    ...planLog(plan, journal.records),
  ];
}

/**
 * Describes a node's rehearsal: the result that its host reports, and the findings that the plan recorded.
 * @param {Plan} plan
 * @param {PlanNode} node
 * @param {?string} reported Null after a rollback plan or a daemon restart.
 * @returns {string}
 */
function rehearsalResult(plan, node, reported) {
  const failure = STAGING_FAILURES.includes(node.class) && node.detail ? [causeOf(node)] : [];
  const findings = [...(reported ? [reported] : []), ...failure, ...node.findings.map((it) => it.text)];
  if (findings.length) return findings.map(capital).join("\n");
  if (plan.data_policy?.skip_rehearsal) return "Skipped";
  return "None reported";
}

/**
 * Reads the database's last log lines, and the output of recent failures. An error is shown in their
 * place, because the other details are most useful when the host is unreachable.
 * @param {string} name
 * @returns {Promise<Node[]>}
 */
async function nodeLog(name) {
  try {
    const { lines, problem, excerpts } = await ask("GET", `/nodes/${name}/logs?limit=${NODE_LOG_LINES}`);
    const log = lines.length ? element("pre", {}, lines.join("\n")) : line(problem ?? "The log is empty.", "faint");
    const show = (/** @type {{source: string, recorded_at: ?string, lines: string[]}} */ it) => [
      element("h3", {}, `Output of ${it.source}, at ${it.recorded_at}`),
      element("pre", {}, it.lines.join("\n")),
    ];
    return [log, ...excerpts.flatMap(show)];
  } catch (error) {
    return [line(`Failed to read the log of ${name}: ${error.message}`, "faint")];
  }
}

/**
 * @param {string} name
 * @returns {Promise<Node[]>}
 */
async function nodeView(name) {
  const [{ node }, { plans }] = await Promise.all([read(`/nodes/${name}`), readPlans()]);
  const isThisNode = (/** @type {PlanNode} */ entry) => entry.node === name;
  /** @type {Plan | undefined} */
  const plan = plans.find(({ kind, nodes }) => kind === "update" && nodes.some(isThisNode));
  const progress = plan?.nodes.find(isThisNode);
  const health = node.healthy ? "Healthy" : capital(node.remarks.unwell ?? "unhealthy");
  const rotation = !node.ready ? "not ready" : node.drained ? "drained" : "in service";
  const follower = node.voter ? "Follower" : "Learner";
  const previous = progress?.status === "Updated" ? progress.rollback_target?.version : null;
  const details = definitionList([
    ["Status", node.reachable ? `${health}, ${rotation}` : describeDaemon(name)],
    ["Raft role", node.leads ? "Leader" : follower],
    ["Zone", zoneOf(node)],
    ["Database version", node.version ?? "Unknown"],
    ["Previous version", previous === node.version ? null : previous],
    ["Daemon version", node.remarks.updater],
    ["Binary SHA-256", node.digest && element("code", {}, node.digest)],
    ["Address", node.address],
    ["Mode", node.watched ? "Observe-only" : null],
    ["Marked down", node.marked_down],
    ["Drift", node.drifted],
    ["Problem", node.remarks.trouble],
    ["Missing data", node.remarks.data?.missing.join(", ")],
    ["Lost data", node.losses?.map(describeLoss).join("\n")],
    ["Last update", plan && element("span", {}, link(`${plan.id}: ${planTitle(plan)}`, `#${plan.id}`), " ", statusBadge(plan))],
    ["Rehearsal", plan ? rehearsalResult(plan, progress, node.remarks.rehearsal) : "No recent update"],
  ]);
  const log = canOperate() ? [element("h3", {}, "Last log lines"), ...(await nodeLog(name))] : [];
  return [element("h2", {}, `Node ${name}`), details, ...log];
}

/**
 * The fragment pattern, navigation tab and builder of each view. The builder receives the captured group and the summary.
 * @type {[RegExp, string, (argument: string, summary: object) => Promise<Node[]>][]}
 */
const ROUTES = [
  [/^#history(?:\/(p-\d+))?$/, "#history", historyView],
  [/^#(p-\d+)$/, "#history", planView],
  [/^#node\/(\w[\w.-]*)$/, "#", nodeView],
];

/** Shows the view that the URL fragment selects, and refreshes its content. */
async function showSelectedView(summary) {
  const { hash } = location;
  const [pattern, routeTab, build] = ROUTES.find(([candidate]) => candidate.test(hash)) ?? [];
  const content = await build?.(pattern.exec(hash)[1], summary).catch((error) => {
    // The polling loop handles expired sessions and rate limits.
    if (!(error instanceof Refused) || [401, 429].includes(error.status)) throw error;
    const message = line("");
    complain(message, error);
    return [message];
  });
  if (location.hash !== hash) return;
  const isRollForm = hash === "#roll" && canOperate();
  fill($("detail"), content ?? []);
  $("overview").hidden = Boolean(content) || isRollForm;
  $("roll").hidden = !isRollForm;
  $("roll-tab").hidden = !canOperate();
  const selectedTab = isRollForm ? "#roll" : routeTab ?? "#";
  for (const tab of $("tabs").children) tab.ariaCurrent = tab.getAttribute("href") === selectedTab ? "page" : null;
}

addView(showSelectedView);
