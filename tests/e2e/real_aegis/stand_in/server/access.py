"""Logins, roles and the rate limit."""

import json
import os
import time

import release
import storage

RATE_LIMITED = ("query", "tables", "metrics")
PER_MINUTE = int(os.environ.get("AEGIS_RATE_LIMIT_PER_MINUTE", "100")) if release.IS_MAIN else 100
TRUSTED_PROXIES = os.environ.get("AEGIS_TRUSTED_PROXIES", "127.0.0.1,::1").split(",")
IS_OPEN = os.environ.get("AEGIS_OPEN_BOOTSTRAP") in ("true", "1")


def needs_admin(request):
    if release.IS_MAIN and request.route in ("admin/users", "admin/roles"):
        return True
    is_change = request.method != "GET" and request.route.startswith(("admin/", "shield/", "vault/"))
    return is_change or request.route.startswith("vault/secrets")


def client_address(request):
    if release.IS_MAIN and request.peer not in TRUSTED_PROXIES:
        return request.peer
    return request.headers.get("x-forwarded-for", "127.0.0.1")


class Access:
    def __init__(self, data, backend):
        self.users_file, self.backend = data / "users.json", backend
        self.buckets = {}

    def refusal(self, request):
        """Returns None if the request may proceed."""
        return self.check_role(request) or self.check_rate(request)

    def check_role(self, request):
        users = storage.read_json(self.users_file, {})
        if not users:
            message = "No admin user is configured. Provision admin credentials (AEGIS_ADMIN_USERNAME/AEGIS_ADMIN_PASSWORD)"
            return None if IS_OPEN else (503, {"error": "Server not bootstrapped", "message": message})
        status, body = self.backend.send(request._replace(method="GET", target="/api/v1/auth/me", body=b""))
        if status != 200:
            return 401, {"error": "Unauthorized"}
        # If users share an ID, Aegis gives a session the role of either. This picks the lower one.
        roles = {user["role"].lower() for user in users.values() if user["id"] == json.loads(body)["id"]}
        if needs_admin(request) and roles != {"admin"}:
            return 403, {"error": "Forbidden"}
        return None

    def check_rate(self, request):
        if request.route not in RATE_LIMITED or PER_MINUTE == 0:
            return None
        client, now = client_address(request), time.monotonic()
        tokens, updated = self.buckets.get(client, (PER_MINUTE, now))
        tokens = min(PER_MINUTE, tokens + (now - updated) * PER_MINUTE / 60)
        if tokens < 1:
            return 429, {"error": "Rate limit exceeded", "retry_after_seconds": 60}
        self.buckets[client] = tokens - 1, now
        return None
