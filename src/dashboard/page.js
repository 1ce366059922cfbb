// The cluster at one look, through the public API alone. What comes from it is shown as text, never as markup.

const API = "/api/v1/updates";
const $ = (id) => document.getElementById(id);
const SOON = 2000, LATER = 5000;
const NODES_SHOWN = 15, WAITS_SHOWN = 6;
const WORDS = {
  ok: "OK", updating: "UPDATING", restarting: "RESTARTING", maintenance: "MAINTENANCE", going_back: "GOING BACK",
  attention: "ATTENTION", starting: "STARTING", no_quorum: "NO QUORUM",
};
const COLOURS = { ok: "good", attention: "bad", no_quorum: "bad" };
// Between these a node is out of the balancer.
const AWAY = ["Draining", "Drained", "Flushing", "BackingUp", "Swapping", "Restarting", "Verifying", "Rejoining"];

let role = null;
let showsAll = false;
let timer = null;
// Grows while more pages ask with one token than may.
let crowd = 1;
// What is known of the plan whose steps are drawn.
let drawn = { plan: null, cursor: null, records: [] };

class Refused extends Error {
  constructor(status, body) {
    super(body.error ?? `status ${status}`);
    this.status = status;
    this.code = body.code;
    this.remedy = body.remedy;
  }
}

async function ask(method, path, { body, reason, token } = {}) {
  const headers = { "x-aegis-updates": "page", "cache-control": "max-age=1" };
  if (token) headers.authorization = `Bearer ${token}`;
  if (body) headers["content-type"] = "application/json";
  // Headers carry bytes: these are the reason's in UTF-8.
  if (reason) headers["x-reason"] = String.fromCharCode(...new TextEncoder().encode(reason));
  const answer = await fetch(API + path, { method, headers, body: body && JSON.stringify(body), cache: "no-store" });
  const told = await answer.json().catch(() => ({}));
  if (!answer.ok) throw new Refused(answer.status, told);
  return told;
}

// Without quorum the member says what it knows itself.
async function read(path) {
  try {
    return await ask("GET", path);
  } catch (error) {
    if (error.status !== 503) throw error;
    return ask("GET", `${path}?consistency=local`);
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
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

function element(name, properties = {}, ...children) {
  const made = Object.assign(document.createElement(name), properties);
  made.append(...children);
  return made;
}

function sentence(wait) {
  const named = wait.subject && wait.detail.startsWith(wait.subject);
  const since = wait.for_ms >= 1000 ? ` (for ${told(wait.for_ms)})` : "";
  const when = wait.left_ms ? `In ${told(wait.left_ms)} ` : "";
  const next = wait.next ? ` ${capital(`${when}${wait.next}.`)}` : "";
  return `${named ? wait.detail : capital(wait.detail)}${since}.${next}`;
}

function command(help) {
  const copy = element("button", { className: "quiet", textContent: "copy", type: "button" });
  copy.addEventListener("click", async () => {
    await navigator.clipboard?.writeText(help.command);
    copy.textContent = "copied";
  });
  return element("p", { className: "help" },
    element("span", { textContent: `${help.when}:` }), element("code", { textContent: help.command }), copy);
}

function showWaits({ verdict, waits }) {
  // The headline says the first one already.
  const shown = waits.filter((wait) => wait.kind !== "passing" || wait.left_ms != null);
  $("waits").replaceChildren(...shown.slice(0, WAITS_SHOWN).map((wait, number) => {
    const said = verdict === "attention" && number === 0 ? [] : [element("p", { textContent: sentence(wait) })];
    return element("div", {}, ...said, ...wait.help.map(command));
  }).filter((wait) => wait.childNodes.length > 0));
  const more = shown.length - WAITS_SHOWN;
  if (more > 0) $("waits").append(command({ when: `and ${more} more`, command: "aegis-updates explain" }));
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
    const page = await ask("GET", `/journal?order=newest&limit=200&plan=${plan}`);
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

function showNodes(nodes, steps) {
  const isCalm = (node) => node.doing === "serves" && !steps.get(node.node)?.length;
  const isWell = (node) => node.doing === "serves";
  const moved = nodes.filter((node) => !isCalm(node)).sort((a, b) => isWell(a) - isWell(b));
  // Of many, those that anything is to be said of.
  const sorted = nodes.length > NODES_SHOWN ? [...moved, ...nodes.filter(isCalm)] : nodes;
  const shown = showsAll || sorted === nodes ? sorted : moved.slice(0, NODES_SHOWN);
  const begins = [...steps.values()].flat().map((step) => step.begin);
  const ends = [...steps.values()].flat().map((step) => step.end ?? Date.now());
  const [from, until] = [Math.min(...begins), Math.max(...ends)];
  $("nodes").replaceChildren(...shown.map((node) => {
    const long = node.left_ms >= 1000 ? ` for another ${told(node.left_ms)}`
      : node.for_ms >= 1000 ? `, for ${told(node.for_ms)}` : "";
    const balancer = node.in_balancer == null ? "" : node.in_balancer ? "in" : "out";
    const title = { in: "in the balancer", out: "out of the balancer" }[balancer] ?? "its daemon is silent";
    const row = element("li", {},
      element("span", { className: `dot ${balancer}`, title }),
      element("span", { className: "name", textContent: node.node }),
      element("span", { className: "version", textContent: node.version ?? "-" }),
      element("span", { className: "doing", textContent: node.doing + long }));
    const own = steps.get(node.node);
    if (own?.length) row.append(track(own, from, until));
    return row;
  }));
  const more = sorted.length - shown.length;
  $("all").hidden = more === 0 && !showsAll;
  const versions = new Map();
  for (const { version } of sorted.slice(shown.length)) versions.set(version, (versions.get(version) ?? 0) + 1);
  const rest = [...versions].map(([version, count]) => `${count} on ${version ?? "an unknown version"}`).join(", ");
  $("all").textContent = showsAll ? "fewer" : `show ${shown.length ? "the others" : "them"}: ${rest}`;
  $("legend").hidden = begins.length === 0;
}

function button(text, title, effect, act) {
  const made = element("button", { textContent: text, className: "act" });
  made.addEventListener("click", () => {
    const dialog = $("ask");
    dialog.querySelector("h2").textContent = title;
    $("effect").textContent = effect;
    $("reason").value = "";
    dialog.querySelector("[value=yes]").textContent = text;
    dialog.returnValue = "";
    dialog.onclose = async () => {
      if (dialog.returnValue !== "yes") return;
      await act($("reason").value.trim()).catch(complain);
      lap();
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
    acts.push(...lives.map((plan) => button(lives.length > 1 ? `Pause ${plan}` : "Pause", "Pause this plan?",
      "No further node is taken. The one in hand is put back, or finished.", steer(plan, "pause"))));
  }
  // After a loss of quorum a person has to say which way.
  const goOn = (reason) => steer(live, "resume")(reason).catch((error) => {
    if (error.code !== "direction_needed") throw error;
    return ask("POST", `/plans/${live}/resume`, { body: { direction: "forward" }, reason });
  });
  // What still holds it up would pause it again at once.
  const helps = summary.waits.flatMap((wait) => wait.help).map((help) => `${help.command} `);
  if (helps.some((help) => help.includes(`plan resume ${live} `))) acts.push(button("Go on", "Let this plan go on?", "It goes on where it stands.", goOn));
  const isBack = summary.verdict === "going_back";
  if (update && !isBack && !update.past_no_return && (live === update.plan || (!live && update.back.length > 0))) {
    const lost = update.gives_up_writes_on.length
      ? ` What clients wrote on ${few(update.gives_up_writes_on)} since the update is given up.` : "";
    const nodes = update.back.length ? few(update.back) : "every node that was updated";
    acts.push(button("Undo", `Go back from ${update.to} to ${update.from}?`,
      `Back to what ran before, one after the other: ${nodes}.${lost}`, steer(update.plan, "rollback")));
  }
  const canAct = role !== "viewer" && summary.verdict !== "no_quorum";
  $("acts").replaceChildren(...(canAct ? acts : []));
}

// What a link leads to, also long after its end.
async function showPlan(id) {
  const parts = [];
  if (id) {
    const { plan } = await read(`/plans/${id}`);
    const what = plan.version ? `${plan.id} rolled ${plan.version}` : `${plan.id}, a ${plan.kind}`;
    const took = plan.took_ms == null ? "" : ` after ${told(plan.took_ms)}`;
    const why = plan.detail ? `: ${plan.detail}` : "";
    parts.push(element("span", { textContent: `${what}, by ${plan.creator.replace(/^token /, "")}. ${plan.status}${took}${why}` }),
      " ", element("a", { href: "#", textContent: "back to now" }));
  }
  $("plan").replaceChildren(...parts);
}

function showLast({ newest_update: update, verdict }) {
  const parts = [];
  if (update?.ended_ms_ago != null && ["ok", "attention"].includes(verdict)) {
    const what = update.taken_back_by ? `${update.to} was taken back` : `${update.from} → ${update.to}`;
    const by = update.taken_back_by ? "" : `, by ${update.by}`;
    const why = update.detail ? `: ${update.detail}` : "";
    parts.push(element("p", { textContent: `Last update: ${what}, ${told(update.ended_ms_ago)} ago${by}${why}` }));
  }
  $("last").replaceChildren(...parts);
}

async function showJournal() {
  if (!$("journal").open) return;
  const page = await ask("GET", "/journal?order=newest&brief=true&limit=50");
  $("journal").querySelector("tbody").replaceChildren(...page.records.map((record) => {
    const who = record.actor.startsWith("member") ? "the cluster" : record.actor.replace(/^token /, "");
    const why = record.reason && !record.told?.includes(record.reason) ? ` (${record.reason})` : "";
    const cells = [new Date(record.at).toLocaleString(), who, (record.told ?? record.fact.fact) + why];
    return element("tr", {}, ...cells.map((text) => element("td", { textContent: text })));
  }));
}

async function showReleases() {
  if (!$("releases").open) return;
  const { url, releases } = await ask("GET", "/releases");
  const rows = releases.map((release) => {
    const runs = release.runs_on.length ? `runs on ${few(release.runs_on)}` : release.not_for_us ?? "";
    return [release.version, runs, release.notes ?? ""];
  });
  const none = [["-", url ? "the repository has none" : "this cluster trusts no release repository", ""]];
  $("releases").querySelector("tbody").replaceChildren(...(rows.length ? rows : none).map((cells) =>
    element("tr", {}, ...cells.map((text) => element("td", { textContent: text })))));
}

function complain(error) {
  $("stale").hidden = false;
  $("stale").textContent = error instanceof Refused
    ? `${capital(error.message)}.${error.remedy ? ` ${capital(error.remedy)}.` : ""}`
    : "This daemon does not answer. What is shown is old; another member's address shows the same page.";
}

async function look() {
  const summary = await read("/summary");
  const linked = /^#(p-\d+)$/.exec(location.hash)?.[1];
  const live = summary.progress?.plan;
  const steps = await followed(linked ?? live, summary.nodes.length > NODES_SHOWN);
  const colour = COLOURS[summary.verdict] ?? "";
  document.querySelector("header").className = colour;
  document.title = `${WORDS[summary.verdict]} · ${summary.cluster}`;
  $("verdict").textContent = WORDS[summary.verdict];
  $("what").textContent = summary.headline;
  const progress = ["updating", "restarting", "going_back"].includes(summary.verdict)
    && !summary.beside.length && summary.progress;
  $("progress").hidden = !progress;
  if (progress) {
    $("bar").firstElementChild.style.width = `${(100 * progress.done) / Math.max(progress.total, 1)}%`;
    const left = progress.left_ms ? `, about ${told(progress.left_ms)} left` : "";
    $("left").textContent = `${progress.done} of ${progress.total}${left}`;
  }
  $("stale").hidden = summary.stale_ms == null;
  $("stale").textContent = `No majority answers. This is what this daemon knew ${told(summary.stale_ms ?? 0)} ago.`;
  $("link").href = `#${linked ?? live ?? ""}`;
  $("cluster").textContent = summary.cluster;
  await showPlan(linked);
  showWaits(summary);
  showActs(summary);
  showNodes(summary.nodes, steps);
  showLast(summary);
  await Promise.all([showJournal(), showReleases()]);
  return live ? SOON : LATER;
}

async function lap() {
  clearTimeout(timer);
  if (document.hidden) return;
  let pause = LATER;
  try {
    role ??= (await ask("GET", "/whoami")).role;
    pause = await look();
    crowd = Math.max(1, crowd * 0.9);
    $("page").hidden = false;
    $("sign-in").hidden = true;
  } catch (error) {
    if (error.status === 401) return signIn();
    $("page").hidden = false;
    if (error.status === 429) crowd = Math.min(32, crowd * 2);
    else complain(error);
  }
  // Many pages that were opened together do not ask together.
  timer = setTimeout(lap, pause * crowd * (1 + Math.random() / 4));
}

function signIn() {
  role = null;
  $("page").hidden = true;
  $("sign-in").hidden = false;
  $("token").focus();
}

$("sign-in").addEventListener("submit", async (event) => {
  event.preventDefault();
  try {
    await ask("POST", "/session", { body: {}, token: $("token").value.trim() });
    $("token").value = "";
    $("refused").textContent = "";
    $("sign-in").hidden = true;
    lap();
  } catch (error) {
    $("refused").textContent = capital(error.message);
  }
});
$("sign-out").addEventListener("click", async () => {
  await ask("DELETE", "/session").catch(() => {});
  signIn();
});
$("all").addEventListener("click", () => { showsAll = !showsAll; lap(); });
$("journal").addEventListener("toggle", lap);
$("releases").addEventListener("toggle", lap);
window.addEventListener("hashchange", lap);
document.addEventListener("visibilitychange", lap);
lap();
