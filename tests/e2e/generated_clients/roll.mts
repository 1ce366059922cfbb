// Rolls the file `release` as 1.1.0 with types from openapi-typescript.
import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import createClient from "openapi-fetch";
import type { paths } from "./aegis-updates.js";

const client = createClient<paths>({
  baseUrl: process.env.BASE_URL,
  headers: { Authorization: `Bearer ${process.env.TOKEN}` },
});

async function call<T>(request: Promise<{ data?: T; error?: unknown }>): Promise<T> {
  const { data, error } = await request;
  assert(data, JSON.stringify(error));
  return data;
}

const release = readFileSync("release");
const artifact = await call(
  client.PUT("/api/v1/updates/artifacts/{sha256}", {
    params: { path: { sha256: createHash("sha256").update(release).digest("hex") } },
    headers: { "Content-Type": "application/octet-stream" },
    // The generator types a binary body as a string, so the serializer supplies the bytes.
    body: "",
    bodySerializer: () => release,
  }),
);

const body = {
  version: "1.1.0",
  binary_url: artifact.binary_url,
  sha256: artifact.sha256,
  strategy: { deadlines: { drain_grace: "100ms", ready_settle: "100ms", soak: "200ms" } },
};
const deadline = Date.now() + 60_000;
for (;;) {
  const preview = await call(client.POST("/api/v1/updates/plans/preview", { body }));
  if (preview.ready) break;
  assert(Date.now() < deadline, JSON.stringify(preview));
  await setTimeout(200);
}

const { plan } = await call(
  client.POST("/api/v1/updates/plan", {
    params: { header: { "Idempotency-Key": randomUUID() } },
    body,
  }),
);
const executed = await call(
  client.POST("/api/v1/updates/execute", {
    params: { query: { wait: "3m" } },
    body: { plan_id: plan.id },
  }),
);
assert("status" in executed.plan);
assert.equal(executed.plan.status, "Completed", executed.message);
assert.equal(executed.plan.nodes.length, 3);

const { plans } = await call(client.GET("/api/v1/updates/history"));
assert.deepEqual(
  plans.map(({ id, status }) => [id, status]),
  [[plan.id, "Completed"]],
);
