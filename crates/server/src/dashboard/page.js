// The cluster at one look, through the public API alone. What comes from it is shown as text, never as markup.

const API = "/api/v1/updates";
const $ = (id) => document.getElementById(id);
// Between two looks, with a plan at work and without. Other pages share a daemon's answer for SHARED.
const SOON = 2000, LATER = 5000, SHARED = 1000;
const NODES_SHOWN = 15, DONE_SHOWN = 4, WAITS_SHOWN = 6;
// How long the zones and the leader of a large cluster are cached. Its node list is expensive to read.
const MEMBERS_MAX_AGE = 15000;
// A write, or a read of the release repository, can wait for a download.
const READ_TIMEOUT = 8000, SLOW_TIMEOUT = 90000;
// An older summary is not shown as live, whatever delays the next one.
const SUMMARY_MAX_AGE = 15000;
// The API's remedies for these error codes name flags of the CLI.
const REMEDIES = {
  unauthorized: "sign in again",
  unknown_release: "upload the release, enter its URL, or choose a suggested version",
};
const WORDS = {
  ok: "OK", updating: "UPDATING", restarting: "RESTARTING", maintenance: "MAINTENANCE", going_back: "GOING BACK",
  attention: "ATTENTION", starting: "STARTING", no_quorum: "NO QUORUM",
};
// For whoever sees this page for the first time.
const MEANINGS = {
  ok: "No update is in progress and no action is needed.",
  updating: "A rolling update is in progress.",
  restarting: "A rolling restart is in progress.",
  maintenance: "An operator has drained a node for host maintenance.",
  going_back: "The nodes are being rolled back to their previous release.",
  attention: "An operator must act to resolve this.",
  no_quorum: "The databases keep running without their daemons. Updates and rollbacks are blocked until a majority of the voters is reachable.",
};
const COLOURS = { ok: "good", going_back: "warn", attention: "bad", no_quorum: "bad" };
// Between these a node is out of the balancer.
const AWAY = ["Draining", "Drained", "Flushing", "BackingUp", "Swapping", "Restarting", "Verifying", "Rejoining"];

let role = null;
/** @type {?number} When the summary on screen arrived, by the wall clock, which also advances during a suspend. */
let summaryAt = null;
let areReleasesLoading = false;
/** @type {((summary: object) => Promise<void>)[]} The views of other modules, refreshed on every poll. */
const views = [];
let showsAll = false;
let timer = null;
// Looks follow each other, so that an older answer is never drawn over a newer one.
let looking = Promise.resolve();
// Ends the event stream, while that is open.
let listening = null;
// The plans that waited for approval at the last look.
let awaited = "";
// Grows while more pages ask with one token than may.
let crowd = 1;
// What is known of the plan whose steps are drawn.
let drawn = { plan: null, cursor: null, records: [] };
let unreachable = new Set();
/** @type {Map<string, ?string>} Whether each node's daemon is "older" or "newer" than this one. */
let otherVersions = new Map();
let members = { readAt: -Infinity, byName: new Map() };

class Refused extends Error {
  constructor(status, body) {
    super(body.error ?? `status ${status}`);
    this.status = status;
    this.code = body.code;
    this.remedy = REMEDIES[body.code] ?? body.remedy;
  }
}

async function ask(method, path, { body, reason, token, timeout = method === "GET" ? READ_TIMEOUT : SLOW_TIMEOUT } = {}) {
  const headers = { "x-aegis-updates": "page", "cache-control": "max-age=1" };
  if (token) headers.authorization = `Bearer ${token}`;
  if (body) headers["content-type"] = "application/json";
  // Headers carry bytes: these are the reason's in UTF-8. A header cannot contain a line break or another control character.
  if (reason) headers["x-reason"] = String.fromCharCode(...new TextEncoder().encode(reason.replace(/\p{Cc}+/gu, " ")));
  const fail = () => { throw new Refused(undefined, { error: "this daemon did not respond" }); };
  const signal = AbortSignal.timeout(timeout);
  const answer = await fetch(API + path, { method, headers, body: body && JSON.stringify(body), cache: "no-store", signal }).catch(fail);
  const told = await answer.json().catch(() => (answer.ok ? fail() : {}));
  if (!answer.ok) throw new Refused(answer.status, told);
  return told;
}

// Without quorum the member says what it knows itself.
async function read(path) {
  try {
    return await ask("GET", path);
  } catch (error) {
    if (error.status !== 503) throw error;
    return ask("GET", `${path}${path.includes("?") ? "&" : "?"}consistency=local`);
  }
}

function told(ms) {
  let left = Math.floor(ms / 1000);
  const words = [];
  for (const [size, unit] of [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]]) {
    const count = Math.floor(left / size);
    if (count > 0 && words.length < 2) words.push(`${count} ${unit}`);
    else if (words.length > 0) break;
    left %= size;
  }
  return words.join(" ") || "0 s";
}

const few = (names) => (names.length > 7 ? `${names.slice(0, 5).join(", ")} and ${names.length - 5} more` : names.join(", "));
const canOperate = () => ["operator", "admin"].includes(role);
const serves = (node) => node.is_serving;
const person = (actor) => actor.replace(/^(token|person) /, "");
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

function element(name, properties = {}, ...children) {
  const made = Object.assign(document.createElement(name), properties);
  made.append(...children);
  return made;
}

const line = (text, className = "") => element("p", { className }, ...withCode(text));

// What has not changed stays, and with it a selection, the focus, and a click that is under way.
function fill(parent, children) {
  const old = [...parent.childNodes];
  const isSame = old.length === children.length && old.every((child, at) => child.isEqualNode(children[at]));
  if (!isSame) parent.replaceChildren(...children);
}

/** @type {(message: string) => Node[]} Formats the commands and settings that a message marks with backticks. */
const withCode = (message) => message.split(/`([^`]+)`/)
  .flatMap((part, index) => (index % 2 ? element("code", {}, part) : part ? new Text(part) : []));

/** @type {(owner: object, field?: string) => string} Returns a text field in words, even if it is a code. */
const causeOf = (owner, field = "detail") => owner[`${field}_parts`]?.cause ?? owner[field] ?? "";

function outlook(wait) {
  const when = wait.left_ms ? `In ${told(wait.left_ms)} ` : "";
  return wait.next ? [capital(`${when}${wait.next}.`)] : [];
}

function sentence(wait) {
  const named = wait.subject && wait.detail.startsWith(wait.subject);
  const since = wait.for_ms >= 1000 ? ` (for ${told(wait.for_ms)})` : "";
  return [`${named ? causeOf(wait) : capital(causeOf(wait))}${since}.`, ...outlook(wait)].join(" ");
}

function command(help) {
  // Browsers keep the clipboard from pages without TLS, but for this machine's own.
  const copy = element("button", { className: "quiet", textContent: "Copy", type: "button", hidden: !navigator.clipboard });
  copy.addEventListener("click", async () => {
    await navigator.clipboard.writeText(help.command);
    copy.textContent = "Copied";
  });
  return element("p", { className: "help" },
    element("span", {}, ...withCode(`${capital(help.when)}:`)), element("code", { textContent: help.command }), copy);
}

function showWaits({ verdict, waits }) {
  const shown = waits.filter((wait) => wait.code !== "not_approved"
    && (wait.kind !== "passing" || wait.left_ms != null || ["clients_shut_out", "unhealthy_in_rollback"].includes(wait.code)
      || (verdict === "attention" && wait.code.startsWith("gate_"))));
  const parts = shown.slice(0, WAITS_SHOWN).map((wait, number) => {
    // The headline says the first one already.
    const said = verdict === "attention" && number === 0
      ? outlook(wait).map((text) => line(text)) : [line(sentence(wait))];
    return element("div", {}, ...said, ...wait.help.map(command));
  }).filter((wait) => wait.childNodes.length > 0);
  const more = shown.length - WAITS_SHOWN;
  if (more > 0) parts.push(command({ when: `and ${more} more`, command: "aegis-updates explain" }));
  const heading = COLOURS[verdict] === "bad" && parts.length ? [element("h2", { textContent: "Next steps" })] : [];
  fill($("waits"), [...heading, ...parts]);
}

// An approval is signed with a key on the approver's own machine, so there is a command for it and no button.
function approval(plan, waits) {
  const { id, approved_by: by, approvals_missing: missing } = plan;
  const nodes = plan.asked_nodes ? few(plan.asked_nodes) : "all nodes";
  const risks = [
    plan.strategy.hard_fork && "This is a hard fork: the cluster will be briefly unavailable.",
    plan.point_of_no_return && "This update is irreversible: it cannot be rolled back after the first node restarts.",
  ];
  const given = `${by.length} of ${plan.approvals_needed} approvals${by.length ? `: ${by.join(", ")}` : ""}.`;
  const helps = waits.find((wait) => wait.code === "not_approved" && wait.subject === id)?.help ?? [];
  return element("div", {},
    line(`${id}: ${person(plan.creator)} wants to roll ${plan.version} on ${nodes}. ${risks.filter(Boolean).join(" ")}`),
    line(missing.length ? `${given} Waiting for approval from ${missing.join(" and ")}.` : given),
    line(`Source: ${plan.binary_url}`, "faint"), line(`SHA-256: ${plan.sha256}`, "faint"), ...helps.map(command));
}

async function showApprovals({ waits }) {
  const arePending = waits.some((wait) => ["not_approved", "not_executed"].includes(wait.code));
  const { plans } = arePending ? await read("/plans?status=Pending") : { plans: [] };
  const waiting = plans.filter((plan) => plan.approvals_needed > 0);
  const ids = waiting.map((plan) => plan.id).join();
  if (ids !== awaited) $("approvals").open = waiting.length > 0;
  awaited = ids;
  const none = [line("No plans are awaiting approval. Earlier approvals are listed under “Journal”.", "faint")];
  fill($("approvals").lastElementChild, waiting.length ? waiting.map((plan) => approval(plan, waits)) : none);
}

// Each node's way through the plan, from the journal.
function tracks(records) {
  const of = new Map();
  const time = (record) => Date.parse(record.at);
  for (const record of records) {
    const { fact, node, step, to } = record.fact;
    const steps = of.get(node) ?? [];
    const last = steps.at(-1);
    const ends = fact === "answered" || (fact === "node_status" && ["Failed", "NeedsOperator"].includes(to));
    if (last && !last.end && (fact === "step_entered" || ends)) last.end = time(record);
    if (fact === "step_entered" && step !== "Staging") steps.push({ step, begin: time(record) });
    if (fact === "node_status" && to === "Failed" && last) last.failed = true;
    of.set(node, steps);
  }
  return of;
}

// Of many nodes only the newest steps: the whole plan has tens of thousands of records.
async function followed(plan, areMany) {
  if (plan && areMany) {
    const page = await ask("GET", `/journal?order=newest&limit=100&plan=${plan}`);
    return tracks(page.records.reverse());
  }
  if (drawn.plan !== plan) drawn = { plan, cursor: null, records: [] };
  if (!plan) return new Map();
  const cursor = drawn.cursor ? `&cursor=${drawn.cursor}` : "";
  const page = await ask("GET", `/journal?order=oldest&limit=1000&plan=${plan}${cursor}`);
  drawn.cursor = page.seen ?? drawn.cursor;
  drawn.records.push(...page.records);
  return tracks(drawn.records);
}

function track(steps, from, until) {
  const span = Math.max(until - from, 1000);
  const parts = steps.map(({ step, begin, end, failed }) => {
    const part = element("i", {
      className: failed ? "failed" : AWAY.includes(step) ? "out" : "in",
      title: `${step}, ${told((end ?? until) - begin)}`,
    });
    part.style.left = `${(100 * (begin - from)) / span}%`;
    part.style.width = `${(100 * ((end ?? until) - begin)) / span}%`;
    return part;
  });
  return element("div", { className: "track" }, ...parts);
}

// Of many nodes: those that do anything else than serve, and the last few that were done.
function notable(nodes, steps) {
  const began = (node) => steps.get(node.node)?.[0]?.begin ?? 0;
  const sorted = nodes.toSorted((a, b) => serves(a) - serves(b) || began(b) - began(a));
  const done = sorted.filter((node) => serves(node) && began(node)).slice(0, DONE_SHOWN);
  const shown = [...sorted.filter((node) => !serves(node)), ...done].slice(0, NODES_SHOWN);
  return [sorted, showsAll ? sorted : shown];
}

/**
 * Returns the version that most nodes run. In a tie, returns the one that appears first.
 * @param {{version: ?string}[]} nodes
 * @returns {string | undefined}
 */
function mostCommonVersion(nodes) {
  const counts = new Map();
  for (const { version } of nodes) if (version) counts.set(version, (counts.get(version) ?? 0) + 1);
  return [...counts].sort((a, b) => b[1] - a[1])[0]?.[0];
}

/** Reads each node's zone and Raft role, which the summary does not include. */
async function loadMembers({ nodes }) {
  if (nodes.length > NODES_SHOWN && performance.now() - members.readAt < MEMBERS_MAX_AGE) return;
  const response = await ask("GET", "/nodes?consistency=local");
  members = { readAt: performance.now(), byName: new Map(response.nodes.map((node) => [node.node, node])) };
}

/** @param {{labels: string[], zone: ?string}} node A `zone` label overrides the configured zone. */
const zoneOf = ({ labels, zone }) => labels.find((label) => label.startsWith("zone="))?.slice("zone=".length) ?? zone;
/** @type {(name: string) => boolean} */
const isUnreachable = (name) => unreachable.has(name);
/** @type {(name: string) => string} Says why a daemon does not report. */
const describeDaemon = (name) => (otherVersions.get(name) ? `Daemon is ${otherVersions.get(name)}` : "Daemon unreachable");

/** A new leader has no reports at first, so a missing first report counts only once the cluster waits for it. */
function findUnreachable({ nodes, waits, verdict }) {
  const isOverdue = (node) => !node.awaits_report || verdict === "no_quorum"
    || waits.some((wait) => wait.code === "daemon_silent" && wait.subject === node.node);
  const isSilent = (node) => node.in_balancer == null && !node.other_version;
  return new Set(nodes.filter((node) => isSilent(node) && isOverdue(node)).map((node) => node.node));
}

function showNodes({ nodes, verdict }, steps, isRolling) {
  const common = mostCommonVersion(nodes);
  const [sorted, shown] = nodes.length > NODES_SHOWN ? notable(nodes, steps) : [nodes, nodes];
  const all = shown.flatMap((node) => steps.get(node.node) ?? []);
  const [begins, ends] = [all.map((step) => step.begin), all.map((step) => step.end ?? Date.now())];
  const [from, until] = [Math.min(...begins), Math.max(...ends)];
  fill($("nodes"), shown.flatMap((node) => {
    const long = node.left_ms >= 1000 ? ` for another ${told(node.left_ms)}`
      : node.for_ms >= 1000 ? ` (${told(node.for_ms)})` : "";
    const balancer = node.in_balancer == null ? "" : node.in_balancer ? "in" : "out";
    const title = { in: "In service", out: "Drained or not ready" }[balancer] ?? describeDaemon(node.node);
    const member = members.byName.get(node.node);
    const isLost = isUnreachable(node.node);
    const isLeader = member?.leads && !isLost && verdict !== "no_quorum";
    const row = element("tr", { className: isLost ? "unreachable" : node.is_failing ? "ill" : "" },
      element("td", {},
        element("span", { className: `dot ${balancer}`, title }),
        element("a", { className: "name", textContent: node.node, href: `#node/${node.node}` }),
        ...(isLeader ? [" ", element("span", { className: "badge", title: "The Raft leader of the daemons" }, "leader")] : [])),
      element("td", { className: "zone", textContent: (member && zoneOf(member)) ?? "" }),
      element("td", { className: "version", textContent: node.version ?? "-" }),
      element("td", { className: "doing" }, ...withCode(node.doing + long)));
    if (node.version && node.version !== common) {
      // Mixed versions are expected during a roll, so the mark is then neutral.
      const mark = { className: isRolling ? "badge" : "badge warn", title: `The most common version is ${common}` };
      row.querySelector(".version").append(" ", element("span", mark, `differs from ${common}`));
    }
    const own = steps.get(node.node);
    if (!own?.length) return [row];
    return [row, element("tr", { className: "steps" }, element("td", { colSpan: 4 }, track(own, from, until)))];
  }));
  const more = sorted.length - shown.length;
  $("all").hidden = more === 0 && !showsAll;
  const versions = new Map();
  for (const { version } of sorted.slice(shown.length)) versions.set(version, (versions.get(version) ?? 0) + 1);
  const rest = [...versions].map(([version, count]) => `${count} on ${version ?? "an unknown version"}`).join(", ");
  $("all").textContent = showsAll ? "Show fewer" : `Show ${shown.length ? `${more} more` : "all"}: ${rest}`;
  $("legend").hidden = begins.length === 0;
  $("span").textContent = begins.length ? `Timeline (${told(until - from)}):` : "";
  const count = (answer) => nodes.filter((node) => (node.in_balancer ?? null) === answer).length;
  const served = `${count(true)} of ${nodes.length} nodes in service`;
  $("served").textContent = count(null) ? `At least ${served}; ${count(null)} unknown` : served;
}

/** Runs an action. If it fails, reports whether it took effect, in words that stay true after the daemon is back. */
async function perform(name, act) {
  $("denied").hidden = true;
  let isSent = false;
  try {
    // A hung daemon would execute the request whenever it recovers, so send none unless it responds.
    await ask("GET", "/whoami");
    isSent = true;
    await act();
  } catch (error) {
    // The sign-in form explains an ended session.
    if (error.status === 401 && name === "Sign out") return;
    const isRejected = error.status < 500 || (error.code && error.code !== "outcome_unknown");
    const outcome = isSent && !isRejected ? "may not have been carried out. Check the journal before you retry" : "was not carried out";
    complain($("denied"), error);
    $("denied").prepend(`${new Date().toLocaleTimeString()}: “${name}” ${outcome}. `);
    $("denied").append(" ", element("button", { className: "quiet", onclick: () => { $("denied").hidden = true; } }, "Dismiss"));
  }
}

function button(text, plan, title, effect, act) {
  const made = element("button", { textContent: text, className: "act", title: `${plan}: ${effect}` });
  made.addEventListener("click", () => {
    const dialog = $("ask");
    dialog.querySelector("h2").textContent = title;
    fill($("effect"), withCode(effect));
    $("reason").value = "";
    dialog.querySelector("[value=yes]").textContent = text;
    dialog.returnValue = "";
    dialog.onclose = async () => {
      if (dialog.returnValue !== "yes") return;
      const reason = $("reason").value.trim();
      await perform(text, () => act(reason));
      lapIn(SHARED);
    };
    dialog.showModal();
  });
  return made;
}

function showActs(summary) {
  const acts = [];
  const live = summary.progress?.plan;
  const update = summary.newest_update;
  const steer = (plan, verb) => (reason) => ask("POST", `/plans/${plan}/${verb}`, { body: {}, reason });
  const isPaused = summary.waits.some((wait) => wait.code === "paused");
  const lives = live ? [live, ...summary.beside] : [];
  if (!isPaused && summary.verdict !== "maintenance") {
    acts.push(...lives.map((plan) => button(lives.length > 1 ? `Pause ${plan}` : "Pause", plan, "Pause this plan?",
      "No further nodes are started. A node in progress is finished or reverted first.", steer(plan, "pause"))));
  }
  // After a loss of quorum a person has to say which way.
  const goOn = (reason) => steer(live, "resume")(reason).catch((error) => {
    if (error.code !== "direction_needed") throw error;
    return ask("POST", `/plans/${live}/resume`, { body: { direction: "forward" }, reason });
  });
  // What still holds it up would pause it again at once.
  const helps = summary.waits.flatMap((wait) => wait.help);
  if (live && helps.some((help) => help.resumes === live)) {
    const pause = summary.waits.find((wait) => wait.help.some((help) => help.resumes === live));
    acts.push(button("Resume", live, "Resume this plan?", `${capital(causeOf(pause))}. The plan continues from where it was paused.`, goOn));
  }
  if (live && helps.some((help) => help.cancels === live)) {
    acts.push(button("Cancel the plan", live, "Cancel this plan?", "Every node stays unchanged.", steer(live, "cancel")));
  }
  const losses = summary.waits.filter((wait) => wait.code === "data_lost");
  acts.push(...losses.map(({ subject: node }) => button(`Acknowledge the loss on ${node}`, node, `Acknowledge the loss on ${node}?`,
    "This clears the alert and recovers nothing. Enter the lost data again first.",
    (reason) => ask("POST", `/nodes/${node}/acknowledge-loss`, { reason }))));
  // A rollback recovers no lost data, so it is offered beside a loss only if another problem calls for it.
  const isBeside = !live && losses.length > 0 && !helps.some((help) => help.rolls_back);
  const isBack = summary.verdict === "going_back";
  if (update && !isBack && !isBeside && !update.past_no_return && (live === update.plan || (!live && update.back.length > 0))) {
    const lost = update.gives_up_writes_on.length
      ? ` Data written to ${few(update.gives_up_writes_on)} since the update will be lost.` : "";
    const nodes = update.back.length ? few(update.back) : "all updated nodes";
    acts.push(button(`Roll back to ${update.from}`, update.plan, `Roll back from ${update.to} to ${update.from}?`,
      `The previous release is restored on ${nodes}, one node after another.${lost}`, steer(update.plan, "rollback")));
  }
  const canAct = canOperate() && summary.verdict !== "no_quorum";
  fill($("acts"), canAct ? acts : []);
}

/** Reports the quarantine of the update's release, unless a wait already offers to lift it. */
function quarantineNotice(update, waits) {
  const lift = `aegis-updates release unquarantine ${update.quarantine_sha256 ?? update.to} --reason TEXT`;
  if (!update.in_quarantine || waits.some((wait) => wait.help.some((help) => help.command === lift))) return [];
  return [
    line(`That build of ${update.to} is quarantined.`),
    command({ when: "to allow it to be rolled again", command: lift }),
    command({ when: "then, to roll it in a terminal, where you can add flags", command: `aegis-updates roll ${update.to}` }),
  ];
}

// An update that did not stay must not look like a quiet day, however well the nodes are now.
function showLast({ newest_update: update, not_begun: tried, verdict, progress, waits }) {
  const parts = [];
  const tell = (plan, what, owner, field, isSetback) => parts.push(
    element("p", {}, element(isSetback ? "strong" : "span", { textContent: what }), " ",
      element("a", { href: `#${plan}`, textContent: "View steps" })),
    ...(owner[field] ? [element("p", {}, "Reason: ", ...withCode(causeOf(owner, field)))] : []));
  const ago = ({ ended_ms_ago: ms }) => (ms < 5000 ? "just now" : `${told(ms)} ago`);
  const isShown = !progress && ["ok", "attention"].includes(verdict);
  if (isShown && tried) {
    tell(tried.plan, `The update to ${tried.to} failed ${ago(tried)}, before any node was changed.`, tried, "why", true);
  } else if (isShown && update?.ended_ms_ago != null) {
    const ends = { Failed: "failed", Cancelled: "was cancelled" };
    const undone = update.back.length ? "was not fully rolled back"
      : update.stopped_early ? "stopped at its first node" : "was rolled back";
    const end = update.taken_back_by ? undone : ends[update.status];
    const what = end ? `The update to ${update.to} ${end} ${ago(update)}.`
      : `Last update: ${update.from} → ${update.to}, ${ago(update)}, by ${update.by}${update.past_no_return ? " (irreversible)" : ""}.`;
    tell(update.taken_back_by ?? update.plan, what, update, "detail", Boolean(end));
  }
  if (["ok", "attention"].includes(verdict) && update?.ended_ms_ago != null) parts.push(...quarantineNotice(update, waits));
  const isRollingBack = verdict === "going_back" && update?.detail && [update.plan, update.taken_back_by].includes(progress?.plan);
  if (isRollingBack) parts.push(line(`Reason: ${update.detail}.`));
  fill($("last"), parts);
}

// What stands before the first colon is what happened, and the rest is why.
function showHeader(summary) {
  const { verdict, headline, progress, beside, cluster, nodes, waits, stale_ms: stale } = summary;
  // A plan tolerates an unreachable host for a while before the verdict changes.
  const lost = ["updating", "restarting", "going_back"].includes(verdict)
    ? nodes.filter((node) => isUnreachable(node.node) && !node.marked_down).map((node) => node.node) : [];
  summaryAt = Date.now();
  $("page").classList.remove("outdated");
  document.querySelector("header").className = lost.length ? "warn" : COLOURS[verdict] ?? "";
  document.title = `${WORDS[verdict]} · ${cluster}`;
  const [what, ...why] = verdict === "attention" ? causeOf(summary, "headline").split(": ") : [headline];
  if (lost.length) why.push(`${few(lost)} ${lost.length === 1 ? "is" : "are"} unreachable.`);
  const isAsked = verdict === "ok" && waits.some((wait) => wait.code === "not_approved");
  const meaning = isAsked ? "An update is awaiting approval. See below." : MEANINGS[verdict];
  const words = { cluster, verdict: WORDS[verdict], what, why: why.join(": "), meaning };
  for (const [id, text] of Object.entries(words)) fill($(id), withCode(text ?? ""));
  const moves = ["updating", "restarting", "going_back"].includes(verdict) && !beside.length && progress;
  $("progress").hidden = !moves;
  if (moves) {
    $("bar").firstElementChild.style.width = `${(100 * progress.done) / Math.max(progress.total, 1)}%`;
    const left = progress.left_ms >= 1000 ? `, about ${told(progress.left_ms)} left` : "";
    $("left").textContent = `${progress.done} of ${progress.total} nodes done${left}`;
  }
  $("stale").hidden = stale == null;
  $("stale").textContent = `This data may be stale. It was last confirmed ${told(stale ?? 0)} ago.`;
}

/** Withdraws the verdict and the actions, and dims the remaining data, until the next summary arrives. */
function showUnknown() {
  $("page").classList.add("outdated");
  document.querySelector("header").className = "";
  // A hidden page does not poll, so its lack of data says nothing about the daemon.
  document.title = [document.hidden ? "" : "UNKNOWN", $("cluster").textContent].filter(Boolean).join(" · ");
  const since = summaryAt ? ` since ${new Date(summaryAt).toLocaleString()}` : "";
  const meaning = "Anything shown below may be out of date. If this lasts, open this page on another member.";
  const words = { verdict: "UNKNOWN", what: `No status from this daemon${since}`, why: "", meaning, last: "", acts: "" };
  for (const [id, text] of Object.entries(words)) fill($(id), withCode(text));
  $("progress").hidden = true;
}

function expireSummary() {
  if (summaryAt && Math.abs(Date.now() - summaryAt) > SUMMARY_MAX_AGE) showUnknown();
}

/** Fills an open panel's table with the rows that `load` returns, or with its error. */
async function showTable(id, load) {
  if (!$(id).open) return $(id).querySelector("tbody").replaceChildren();
  const rows = await load().catch((error) => [[describeError(error)]]);
  fill($(id).querySelector("tbody"), rows.map((cells) =>
    element("tr", {}, ...cells.map((text) => element("td", {}, ...withCode(text))))));
}

const showJournal = () => showTable("journal", async () => {
  const page = await ask("GET", "/journal?order=newest&brief=true&limit=50");
  return page.records.map((record) => {
    const who = record.actor.startsWith("member") ? "the cluster" : person(record.actor);
    const why = record.reason && !record.told?.includes(record.reason) ? ` (${record.reason})` : "";
    return [new Date(record.at).toLocaleString(), who, (causeOf(record, "told") || record.fact.fact) + why];
  });
});

/** Runs beside the polling loop, so that a slow repository does not delay the verdict. */
async function showReleases() {
  if (areReleasesLoading) return;
  areReleasesLoading = true;
  await showTable("releases", loadReleases);
  areReleasesLoading = false;
}

async function loadReleases() {
  const { url, releases, uploads } = await ask("GET", "/releases", { timeout: SLOW_TIMEOUT });
  const rows = releases.map((release) => {
    const runs = release.runs_on.length ? `running on ${few(release.runs_on)}` : release.not_for_us ?? "";
    return [release.version, runs, release.notes ?? ""];
  }).concat(uploads.map((upload) => [upload.version, "uploaded", ""]));
  const none = [["-", url ? "The repository has no releases" : "No release repository is configured", ""]];
  return rows.length ? rows : none;
}

const describeError = (error) => `${capital(error.message)}.${error.remedy ? ` ${capital(error.remedy)}.` : ""}`;

function complain(place, error) {
  place.hidden = false;
  fill(place, withCode(describeError(error)));
}

// While nothing is at work, the event stream says when something begins. It is left at its first event, so that a page
// costs little however much is recorded. It does not replace looking: health, quorum and time left are no events.
async function listen() {
  if (listening) return;
  const own = listening = new AbortController();
  try {
    const answer = await fetch(`${API}/journal/events`, { signal: own.signal });
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let part = await reader.read(); answer.ok && !part.done; part = await reader.read()) {
      if (/^data:/m.test(part.value)) return lapIn(SHARED);
    }
  } catch {
    // The next look says what is wrong.
  } finally {
    own.abort();
    listening = null;
  }
}

async function look() {
  const summary = await read("/summary");
  const live = summary.progress?.plan;
  const steps = await followed(live, summary.nodes.length > NODES_SHOWN).catch((error) => {
    if (error.status !== 503) throw error;
    return followed(undefined, false);
  });
  unreachable = findUnreachable(summary);
  otherVersions = new Map(summary.nodes.map((node) => [node.node, node.other_version]));
  showHeader(summary);
  $("link").href = `#${live ?? ""}`;
  showWaits(summary);
  showActs(summary);
  showLast(summary);
  await loadMembers(summary).finally(() => showNodes(summary, steps, Boolean(live)));
  showReleases();
  await Promise.all([showApprovals(summary), showJournal(), ...views.map((show) => show(summary))]);
  if (!live) listen();
  return live ? SOON : LATER;
}

function lapIn(ms) {
  clearTimeout(timer);
  // Many pages that were opened together do not ask together.
  timer = setTimeout(() => { looking = looking.then(lap); }, ms * crowd * (1 + Math.random() / 4));
}

async function lap() {
  // A browser has few connections to one address, and a daemon few streams.
  if (document.hidden) return listening?.abort();
  let pause = LATER;
  const { hash } = location;
  try {
    // Tabs share the session cookie, so a sign-in in another tab changes this one's role.
    const user = await ask("GET", "/whoami");
    role = user.role;
    fill($("user"), [new Text(`Signed in as ${person(user.principal)} (${role})`)]);
    pause = await look();
    crowd = Math.max(1, crowd * 0.9);
    $("page").hidden = false;
    $("sign-in").hidden = true;
  } catch (error) {
    if (error.status === 401) return signIn();
    $("page").hidden = false;
    if (error.status === 429) crowd = Math.min(32, crowd * 2);
    else complain($("stale"), error);
    if (error.status !== 429 || !summaryAt) showUnknown();
  }
  if (hash === location.hash) $("loading").hidden = true;
  lapIn(pause);
}

function signIn() {
  role = null;
  summaryAt = null;
  document.title = "aegis-updates";
  $("loading").hidden = true;
  $("detail").replaceChildren();
  listening?.abort();
  $("page").hidden = true;
  $("sign-in").hidden = false;
  $("token").focus();
}

$("sign-in").addEventListener("submit", async (event) => {
  event.preventDefault();
  try {
    await ask("POST", "/session", { body: {}, token: $("token").value.trim(), timeout: READ_TIMEOUT });
    $("token").value = "";
    $("refused").textContent = "";
    $("sign-in").hidden = true;
    $("loading").hidden = false;
    lapIn(0);
  } catch (error) {
    fill($("refused"), withCode(capital(error.message)));
  }
});
$("sign-out").addEventListener("click", async () => {
  // Whoever is still signed in must not think otherwise.
  await perform("Sign out", () => ask("DELETE", "/session"));
  lapIn(0);
});
$("all").addEventListener("click", () => { showsAll = !showsAll; lapIn(0); });
$("journal").addEventListener("toggle", () => lapIn(0));
$("releases").addEventListener("toggle", () => lapIn(0));
window.addEventListener("hashchange", () => { $("loading").hidden = false; lapIn(0); });
document.addEventListener("visibilitychange", () => { expireSummary(); lapIn(0); });
setInterval(expireSummary, 1000);
lapIn(0);

/** @param {(summary: object) => Promise<void>} show Refreshes a view. It is called now and on every poll. */
function addView(show) {
  views.push(show);
  lapIn(0);
}

export {
  $, Refused, addView, ask, canOperate, capital, causeOf, command, complain, describeDaemon, element, few, fill, isUnreachable, line,
  person, read, told, track, tracks, withCode, zoneOf,
};
