"""Routes each request, and decides when each file is written."""

import sys
import threading

import models
import queries
import release
import vault
from access import Access
from backend import DATABASES, GRAPH, KEYS, Backend
from redo_log import RedoLog
from shield import Shield
from transport import NOT_FOUND


class Database:
    def __init__(self, data, private, node_id):
        self.lock = threading.RLock()
        self.log = RedoLog(data) if release.IS_MAIN else None
        logged_keys = list(self.log.records()) if self.log else []
        if logged_keys and release.FAILS_ON_LOG:
            sys.exit("failed to replay the redo log")
        self.shield = Shield()
        self.models = models.load(data)
        self.vault = vault.Vault(data)
        self.backend = Backend(data, private, node_id, logged_keys)
        self.access = Access(data, self.backend)
        self.save()

    def save(self):
        with self.lock:
            covered = self.log.rotate() if self.log else []
            self.backend.write_back(KEYS)
            for model in self.models:
                model.save()
            self.backend.write_back(DATABASES)
            self.backend.write_back_series()
            for generation in covered:
                generation.unlink()

    def stop(self):
        """Keeps the lock, so that no write is acknowledged after the last save."""
        self.lock.acquire()
        self.backend.stop()
        self.save()

    def respond(self, request):
        if refusal := self.shield.refusal(request):
            return refusal
        if request.route == "/health":
            return 200, {"status": "healthy", "version": release.VERSION}
        with self.lock:
            if request.route.startswith("auth/"):
                return self.forward(request)
            return self.access.refusal(request) or self.route(request)

    def route(self, request):
        route = request.route
        if route == "query":
            self.shield.score_query(request)
        for model in self.models:
            if route.startswith(model.base):
                return model.respond(request)
        if route.startswith(vault.ROUTES):
            return self.vault.respond(request)
        if route == "timeseries/query" and release.LIMITS_POINTS:
            return queries.query_points(self.backend, request)
        if route == "query" and b"COUNT(*)" in request.body and release.IS_MAIN:
            return queries.count_rows(self.backend, request)
        if route.startswith("documents/") and release.RENAMES_COLLECTIONS:
            if route.startswith("documents/collections"):
                return NOT_FOUND
            request = request._replace(target=request.target.replace("/sets", "/collections", 1))
        return self.forward(request)

    def forward(self, request):
        status, body = self.backend.send(request)
        if request.route == "auth/login" and status == 401:
            # Tests count these lines, because upstream's main branch bans no loopback address.
            print("failed login", flush=True)
            self.shield.count_failed_login(request)
        if request.method != "GET" and status < 300:
            self.persist(request, body)
        return status, body

    def persist(self, request, response):
        match request.route.split("/"):
            case ["kv", "keys"] if self.log:
                self.log.append(response)
            case ["kv", *_]:
                self.backend.write_back(KEYS)
            case ["graph", *_]:
                self.backend.write_back(GRAPH)
            case ["query"] if not request.parameters["sql"].startswith("SELECT"):
                self.backend.write_back(DATABASES)
            case ["admin", "backup"]:
                self.save()
