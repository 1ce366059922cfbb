// Uploads a release to this daemon, from which the other hosts fetch it.

import { Refused } from "./page.js";
import { sha256 } from "./sha256.js";

/**
 * Sends the file with XMLHttpRequest, because `fetch` does not report upload progress.
 * @param {File} file
 * @param {string} digest
 * @param {string} version
 * @param {AbortSignal} signal
 * @param {(fraction: number) => void} onProgress
 * @returns {Promise<{binary_url: string, sha256: string}>}
 */
async function send(file, digest, version, signal, onProgress) {
  signal.throwIfAborted();
  const request = new XMLHttpRequest();
  request.open("PUT", `/api/v1/updates/artifacts/${digest}?version=${encodeURIComponent(version)}`);
  request.responseType = "json";
  request.setRequestHeader("x-aegis-updates", "page");
  request.setRequestHeader("content-type", "application/octet-stream");
  request.upload.addEventListener("progress", ({ loaded, total }) => onProgress(loaded / total));
  signal.addEventListener("abort", () => request.abort());
  await new Promise((resolve) => {
    request.addEventListener("loadend", resolve);
    request.send(file);
  });
  const { status, response } = request;
  if (response?.binary_url) return response;
  const cause = status ? `HTTP status ${status}` : "the connection failed";
  throw new Refused(status, response ?? { error: `failed to upload ${file.name}: ${cause}` });
}

/**
 * @param {File} file A binary, or an archive that contains one.
 * @param {string} version The cluster records the upload as this release, so that a later roll finds it.
 * @param {AbortSignal} signal
 * @param {(text: string) => void} showProgress
 * @returns {Promise<{binary_url: string, sha256: string, archive_sha256?: string}>} The fields of a plan request.
 */
export async function uploadRelease(file, version, signal, showProgress) {
  const report = (step, fraction) => showProgress(`${step} ${file.name}: ${Math.floor(fraction * 10) * 10}%`);
  const digest = await sha256(file, (fraction) => {
    signal.throwIfAborted();
    report("Reading", fraction);
  }).catch(() => {
    // A browser refuses to read a file that changed after it was selected.
    throw new Refused(0, { error: `failed to read ${file.name}`, remedy: "select the file again" });
  });
  const binary = await send(file, digest, version, signal, (fraction) => report("Uploading", fraction));
  return { binary_url: binary.binary_url, sha256: binary.sha256, archive_sha256: binary.sha256 === digest ? undefined : digest };
}
