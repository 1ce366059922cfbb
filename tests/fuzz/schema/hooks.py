"""Schemathesis hooks that keep a run working and direct it at existing objects.

The hooks protect the token that the fuzzer authenticates with, and shorten long waits. They also replace half of the
generated path parameters with the names of the plan, node, hold and spare token that the test uses.
"""

import re
import zlib

import schemathesis

KNOWN = {"id": "p-1", "node": "node-1", "token": "spare", "hold": "admin-1"}
SPEAKS_WITH = "admin-1"
WAITS = re.compile(r"(true|[0-9]+(ms|s|m|min|h|d))?")


@schemathesis.hook
def map_path_parameters(context, path_parameters):
    for name, value in (path_parameters or {}).items():
        if name in KNOWN and zlib.crc32(repr(value).encode()) % 2:
            path_parameters[name] = KNOWN[name]
    return path_parameters


@schemathesis.hook
def before_call(context, case, **kwargs):
    path = case.path_parameters or {}
    if path.get("token") == SPEAKS_WITH:
        path["token"] = KNOWN["token"]
    query = case.query if isinstance(case.query, dict) else {}
    wait = query.get("wait")
    if isinstance(wait, str) and WAITS.fullmatch(wait):
        query["wait"] = "10ms"
