// Posts each input line's body with Node's `fetch`, and prints the error or an empty line. `clients.py` runs it.
import { createInterface } from "node:readline";

const [url, timeoutSeconds] = process.argv.slice(2);
const headers = { "content-type": "application/json" };
for await (const body of createInterface({ input: process.stdin })) {
  try {
    const signal = AbortSignal.timeout(timeoutSeconds * 1000);
    const response = await fetch(url, { method: "POST", headers, body, signal });
    await response.arrayBuffer();
    console.log(response.ok ? "" : `HTTP ${response.status}`);
  } catch (error) {
    console.log(error.cause?.code ?? error.name);
  }
}
