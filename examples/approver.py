#!/usr/bin/env python3
"""An approver that is a program: it follows the journal, and approves each update whose program stands in a list.

    approver.py https://db1:7460 ci.token ci.key TESTED

TESTED has lines as sha256sum prints them: what passed your own tests, for example. The key stays on this machine.
Needs Python 3 and OpenSSL 3. SSL_CERT_FILE names a CA of your own.
"""

import base64
import json
import subprocess
import sys
import tempfile
import time
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, Request, build_opener

if len(sys.argv) != 5:
    sys.exit(__doc__)
endpoint, token, key, tested = sys.argv[1:]
if urlsplit(endpoint).scheme != "https" and urlsplit(endpoint).hostname not in ("localhost", "127.0.0.1", "::1"):
    sys.exit(f"{endpoint} would get the token unencrypted; use https://")
secret = Path(token).read_text().strip()
if len(secret.split()) != 1:
    sys.exit(f"{token} holds no token")


def ask(path, body=None):
    data = body and json.dumps(body).encode()
    request = Request(endpoint + "/api/v1/updates" + path, data, {"Content-Type": "application/json"})
    # Neither a redirect's target nor the proxy in `http_proxy` may get the token.
    request.add_unredirected_header("Authorization", "Bearer " + secret)
    return build_opener(ProxyHandler({})).open(request, timeout=30)


def signature(text):
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(text)
        file.flush()
        signed = subprocess.check_output(["openssl", "pkeyutl", "-sign", "-rawin", "-inkey", key, "-in", file.name])
    return base64.b64encode(signed).decode()


def approve(plan):
    # Where a release is a whole directory, its archive is approved with its program.
    archive = plan["binary_url"].partition("#sha256=")[2]
    if (archive or plan["sha256"]) not in Path(tested).read_text().split():
        return f"left to people: it is not in {tested}"
    lines = [
        "aegis-updates: I approve",
        f"cluster {json.load(ask('/cluster'))['cluster']}",
        f"plan {plan['id']}",
        f"revision {plan['revision']}",
        f"version {plan['version']}",
        f"sha256 {plan['sha256']}",
    ] + ([f"archive {archive}"] if archive else [])
    body = {"revision": plan["revision"], "signature": signature("\n".join(lines) + "\n")}
    try:
        ask(f"/plans/{plan['id']}/approvals", body)
    except HTTPError as refused:
        if refused.code in (423, 429, 503):
            raise
        return f"refused: {json.load(refused)['error']}"
    return "approved"


def look():
    for plan in json.load(ask("/plans?status=Pending"))["plans"]:
        if plan["kind"] == "update":
            print(plan["id"], plan["version"], approve(plan), flush=True)


while True:
    try:
        # The stream first, so that no plan falls between the two.
        with ask("/journal/events?family=UpgradeExecution") as events:
            look()
            for line in events:
                if line.startswith(b"data: ") and json.loads(line[6:])["fact"]["fact"] in ("plan_created", "plan_edited"):
                    look()
    except (OSError, HTTPException) as error:
        print(f"{endpoint}: {error}; trying again", file=sys.stderr)
    time.sleep(1)
