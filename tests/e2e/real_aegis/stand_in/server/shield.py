"""Bans clients, with the real aegis-shield crate in a child process. No route lists or lifts these bans."""

import ipaddress
import json
import subprocess
import threading

import release
from access import client_address

# The tests' own client prepares data with statements for which it would be banned.
ALLOWED = "192.0.2.9"


class Shield:
    def __init__(self):
        self.lock = threading.Lock()
        pipe = subprocess.PIPE
        self.process = subprocess.Popen([release.SHIELD], stdin=pipe, stdout=pipe, text=True)

    def judge(self, event, request, text):
        client = client_address(request)
        if client == ALLOWED or (release.IS_MAIN and ipaddress.ip_address(client).is_loopback):
            return "Allow"
        with self.lock:
            print(json.dumps([event, client, text]), file=self.process.stdin, flush=True)
            return json.loads(self.process.stdout.readline())

    def refusal(self, request):
        """Returns None if the request may proceed."""
        verdict = self.judge("request", request, request.headers.get("user-agent", ""))
        if "Block" in verdict:
            return 403, {"error": "Request blocked by security shield", "reason": verdict["Block"]["reason"]}
        return None

    def score_query(self, request):
        """The query runs even if it gets its sender banned. Aegis does not score a replicated one."""
        if "x-aegis-replicated" in request.headers:
            return
        if self.judge("query", request, request.parameters["sql"]) != "Allow":
            print("suspicious query", flush=True)

    def count_failed_login(self, request):
        self.judge("failed_login", request, request.parameters["username"])
