"""Rolls the file `release` as 1.1.0 with a client from openapi-python-client."""

import hashlib
import importlib
import inspect
import os
import time
import uuid
from pathlib import Path

from aegis_updates_client import AuthenticatedClient, models
from aegis_updates_client.api.default import (
    get_history,
    get_plans_id_events,
    patch_plans_id,
    post_execute,
    post_plan,
    post_plans_preview,
    put_artifacts_sha256,
)
from aegis_updates_client.types import File

client = AuthenticatedClient(
    os.environ["BASE_URL"], token=os.environ["TOKEN"], raise_on_unexpected_status=True
)


def call(operation, *path, **options):
    response = operation.sync(*path, client=client, **options)
    assert not isinstance(response, models.Problem), response
    return response


release = Path("release")
digest = hashlib.sha256(release.read_bytes()).hexdigest()
with release.open("rb") as payload:
    artifact = call(put_artifacts_sha256, digest, body=File(payload))

request = models.CreatePlan(
    version="1.1.0",
    binary_url=artifact.binary_url,
    sha256=artifact.sha256,
    strategy=models.Strategy(deadlines=models.Deadlines(drain_grace="100ms", ready_settle="100ms")),
)
deadline = time.monotonic() + 60
while not (preview := call(post_plans_preview, body=request)).ready:
    assert time.monotonic() < deadline, preview
    time.sleep(0.2)

plan = call(post_plan, body=request, idempotency_key=str(uuid.uuid4())).plan
assert plan.status is models.PlanStatus.PENDING, plan

# The client must not send defaults for the deadlines that the edit omits.
edit = models.EditPlan(deadlines=models.Deadlines(soak="200ms"))
deadlines = call(patch_plans_id, plan.id, body=edit).plan.strategy.deadlines
assert (deadlines.soak, deadlines.drain_grace) == ("200ms", "100ms"), deadlines

executed = call(post_execute, body=models.Execute(plan_id=plan.id), wait="3m")
assert executed.plan.status is models.PlanStatus.COMPLETED, executed

history = [(entry.id, entry.status) for entry in call(get_history).plans]
assert history == [(plan.id, models.PlanStatus.COMPLETED)], history
assert "event: end" in call(get_plans_id_events, plan.id)

# The client raises an exception if a response does not fit its model. Try every read that ends.
samples = {"id": plan.id, "node": "n1", "client": client}
for file in sorted(Path(get_history.__file__).parent.glob("get_*.py")):
    read = importlib.import_module(f"{get_history.__package__}.{file.stem}").sync_detailed
    parameters = inspect.signature(read).parameters.values()
    required = {each.name for each in parameters if each.default is each.empty}
    if required <= samples.keys() and not file.stem.endswith("_events"):
        print(file.stem, read(**{name: samples[name] for name in required}).status_code)
