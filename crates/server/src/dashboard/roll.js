// The form that previews a roll and starts exactly the previewed release.

import { consentHelp, terminalHelp } from "./consent.js";
import { FAILURE_POLICIES, definitionList, strategyEntries } from "./console.js";
import { $, addView, ask, capital, command, complain, element, fill, line, told as formatDuration, withCode } from "./page.js";
import { uploadRelease } from "./upload.js";

/**
 * @typedef {{version: string, binary_url?: string, sha256?: string, archive_sha256?: string, nodes?: string[],
 *   strategy: object}} PlanRequest
 * @typedef {{node: string, leads: boolean, running: ?string, already_there: boolean, artifact_error: ?string,
 *   forecast?: {clients: ?string}}} PreviewNode
 * @typedef {{waves: PreviewNode[][], version: ?string, binary_url: ?string, binary_path: ?string, sha256: ?string,
 *   archive_sha256: ?string, selected_by: ?string, takes_ms: number, soak_ms: number, cautions: string[], blocked: {detail: string}[],
 *   missing_consent: import("./consent.js").MissingConsent[],
 *   refused: ?{error: string, remedy: string}, ready: boolean, basis: ?string}} Preview
 */

/**
 * The preview on screen and the request that produced it. Null unless that roll can start.
 * @type {?{request: PlanRequest, preview: Preview}}
 */
let startable = null;
/** Aborted when a preview is discarded, so that its upload stops and a late response is ignored. */
let pending = new AbortController();
/** Whether the release suggestions were loaded since the form was opened. */
let hasSuggestions = false;

function discardPreview() {
  pending.abort();
  pending = new AbortController();
  startable = null;
  $("preview").replaceChildren();
  $("roll-start").hidden = true;
  $("roll-error").hidden = true;
}

/**
 * @param {Preview} preview
 * @returns {string[]} Every reason that the roll cannot start now.
 */
function findBlockers({ refused, waves, blocked, missing_consent: missing }) {
  if (refused) return [`${capital(refused.error)}. ${capital(refused.remedy)}`];
  const nodesByError = new Map();
  for (const { node, artifact_error: error } of waves.flat()) {
    if (error) nodesByError.set(error, [...(nodesByError.get(error) ?? []), node]);
  }
  const stagingErrors = [...nodesByError].map(([error, nodes]) => `${nodes.join(", ")} cannot stage the release: ${error}`);
  const refusals = missing.map(({ nodes }) => `The data checks on ${nodes.join(", ")} would refuse it`);
  return [...stagingErrors, ...refusals, ...blocked.map(({ detail }) => detail)];
}

/**
 * @param {string} title
 * @param {string} tone
 * @param {string[]} messages
 * @returns {Node[]} A titled list, or nothing if there are no messages.
 */
function notice(title, tone, messages) {
  if (!messages.length) return [];
  const list = element("ul", {}, ...messages.map((message) => element("li", {}, ...withCode(message))));
  return [element("div", { className: `notice ${tone}` }, element("b", {}, title), list)];
}

/** @param {PreviewNode} node */
function describeNode({ node, leads, running, already_there: isCurrent, forecast }) {
  const clients = forecast?.clients ? `; new requests ${forecast.clients === "wait" ? "wait" : "fail"} during its restart` : "";
  const version = running ?? "an unknown version";
  return `${node}${leads ? " (leader)" : ""}, ${isCurrent ? `already runs this binary as ${version}` : `now on ${version}`}${clients}`;
}

/**
 * @param {PlanRequest} request
 * @param {Preview} preview
 */
function showPreview(request, preview) {
  const version = preview.version ?? request.version;
  const blockers = findBlockers(preview);
  const isUpToDate = preview.waves.flat().every((node) => node.already_there);
  const canStart = preview.ready && !blockers.length && !isUpToDate && Boolean(preview.sha256);
  const order = preview.waves.map((wave) => element("li", {}, wave.map(describeNode).join("; ")));
  const consents = preview.refused ? [] : consentHelp(request, preview);
  const hasAdvice = blockers.length > 0 || preview.cautions.length > 0;
  $("preview").replaceChildren(
    element("h3", {}, `Preview of ${version}`),
    ...notice("This roll cannot start", "bad", blockers),
    ...consents.map(command),
    ...notice("Warnings", "warn", preview.cautions),
    ...(hasAdvice && !consents.length ? [command(terminalHelp(request))] : []),
    line(isUpToDate && !blockers.length ? `Nothing to do: ${request.nodes ? "the chosen" : "all"} nodes already run this binary.` : ""),
    definitionList([
      ["Source", preview.binary_url],
      ["Selected by", preview.selected_by],
      ["SHA-256", preview.sha256 && element("code", {}, preview.sha256)],
      ["Archive SHA-256", preview.archive_sha256 && element("code", {}, preview.archive_sha256)],
      ["Path in archive", preview.binary_path],
      ["Order", order.length ? element("ol", {}, ...order) : null],
      ...(canStart ? strategyEntries(request.strategy, preview.waves.flat().filter((node) => !node.already_there).length) : []),
      ["Duration", canStart ? `About ${formatDuration(preview.takes_ms)}${preview.soak_ms >= 1000 ? ` (${formatDuration(preview.soak_ms)} of soak)` : ""}` : null],
    ]));
  startable = canStart ? { request, preview } : null;
  $("roll-start").hidden = !canStart;
  $("roll-start").querySelector("button").textContent = `Start roll to ${version}`;
}

/** @type {() => string[]} */
const chosenNodes = () => [...$("roll-nodes").querySelectorAll(":checked")].map((box) => box.value);

/** Offers each node. A chosen node stays after it has left the cluster, because an empty choice means all nodes. */
async function showNodeChoices({ nodes }) {
  const chosen = chosenNodes();
  const names = new Set([...nodes.map(({ node }) => node), ...chosen]);
  fill($("roll-nodes"), [...names].map((value) =>
    element("label", {}, element("input", { type: "checkbox", value, checked: chosen.includes(value) }), value)));
}

async function previewRoll() {
  discardPreview();
  const { signal } = pending;
  const valueOf = (/** @type {string} */ id) => $(id).value.trim() || undefined;
  const strategy = { canary: Number($("roll-canary").value), on_node_failure: $("roll-failure").value };
  const request = { version: valueOf("roll-version"), binary_url: valueOf("roll-url"), sha256: valueOf("roll-sha256"), strategy };
  const nodes = chosenNodes();
  if (nodes.length) request.nodes = nodes;
  const [file] = $("roll-file").files;
  const showProgress = (/** @type {string} */ text) => {
    if (!signal.aborted) fill($("preview"), [line(text, "faint")]);
  };
  try {
    if (file) Object.assign(request, await uploadRelease(file, request.version ?? "", signal, showProgress));
    showProgress("Checking the release and the nodes…");
    const preview = await ask("POST", "/plans/preview", { body: request });
    if (!signal.aborted) showPreview(request, preview);
  } catch (error) {
    if (signal.aborted) return;
    discardPreview();
    complain($("roll-error"), error);
  }
}

/**
 * Creates and executes the previewed plan. The digests pin the release, and `basis` pins the nodes
 * and their binaries. A plan that needs approvals stays pending.
 * @param {{request: PlanRequest, preview: Preview}} previewed
 * @param {string} reason
 */
async function createAndExecute({ request, preview }, reason) {
  const body = { ...request, sha256: preview.sha256, archive_sha256: preview.archive_sha256 };
  const { plan } = await ask("POST", "/plan", { body, reason });
  try {
    await ask("POST", "/execute", { body: { plan_id: plan.id, revision: plan.revision, basis: preview.basis }, reason });
  } catch (error) {
    if (error.code === "not_approved") return;
    if (error.code === "preview_outdated") error.remedy = "preview the roll again";
    // Cancel only after a definite rejection: after any other failure the plan may be running. Keep
    // a plan that another operator edited, because cancelling would discard that work.
    if (error.status < 500 && error.code !== "revision_mismatch") {
      await ask("POST", `/plans/${plan.id}/cancel`, { body: {} }).catch(() => {
        error.remedy = `to discard the pending plan, run \`aegis-updates plan cancel ${plan.id}\``;
      });
    }
    throw error;
  }
}

async function startRoll() {
  const previewed = startable;
  if (!previewed) return;
  // Discarding the preview first keeps a double click from creating two plans.
  discardPreview();
  $("preview").append(line("Starting the roll…", "faint"));
  try {
    await createAndExecute(previewed, $("roll-reason").value.trim());
    location.hash = "";
  } catch (error) {
    discardPreview();
    complain($("roll-error"), error);
    if (!(error.status < 500)) $("roll-error").append(" The roll may have started. Check the history before you retry.");
  }
}

function resetForm() {
  hasSuggestions = false;
  discardPreview();
  $("roll-form").reset();
  $("roll-start").reset();
}

/** Suggests the uploaded releases and those in the repository, once each time the form is opened. */
async function loadSuggestions() {
  if (location.hash !== "#roll" || hasSuggestions) return;
  hasSuggestions = true;
  // The form works without suggestions.
  const { releases = [], uploads = [] } = await ask("GET", "/releases").catch(() => ({}));
  const usable = [...uploads, ...releases.filter((release) => !release.not_for_us)];
  fill($("roll-versions"), [...new Set(usable.map(({ version }) => version))].map((value) => element("option", { value })));
}

for (const [id, submit] of [["roll-form", previewRoll], ["roll-start", startRoll]]) {
  $(id).addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
}
$("roll-failure").append(...Object.entries(FAILURE_POLICIES).map(([value, label]) => element("option", { value }, label)));
$("roll-form").addEventListener("input", discardPreview);
// A release has one source, so entering one clears the other.
for (const id of ["roll-url", "roll-sha256"]) {
  $(id).addEventListener("input", () => { $("roll-file").value = ""; });
  $("roll-file").addEventListener("input", () => { $(id).value = ""; });
}
$("sign-in").addEventListener("submit", resetForm);
window.addEventListener("hashchange", resetForm);
// A slow repository must not delay the polling loop.
addView(async () => { loadSuggestions(); });
addView(showNodeChoices);
