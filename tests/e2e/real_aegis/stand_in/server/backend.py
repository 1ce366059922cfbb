"""Runs the real 0.3.0, which serves the models that it has.

It works in a private directory. Entries that later versions store in the same way are links into
the data directory. The others are decoded at the start, and written back when Aegis would save them.
"""

import http.client
import ipaddress
import itertools
import os
import socket
import subprocess
import sys
import time

import release
import storage

KEYS, GRAPH, DATABASES = "kv_store.json", "graph_store.json", "databases/*.json"
SERIES = "timeseries/timeseries.bin"
LINKED_DIRECTORIES = ["documents", "wal", "audit_logs"]
LINKED_FILES = ["users.json", "rbac.json", "consent.json", "settings.json", "breach_incidents.json"]


class Backend:
    def __init__(self, data, private, node_id, logged_keys):
        self.data, self.private = data, private
        self.requests = itertools.count()
        self.load(logged_keys)
        self.start(node_id)

    def load(self, logged_keys):
        for name in LINKED_DIRECTORIES:
            (self.data / name).mkdir(exist_ok=True)
        for name in LINKED_DIRECTORIES + LINKED_FILES:
            (self.private / name).symlink_to(self.data / name)
        for path in [self.data / GRAPH, *self.data.glob(DATABASES)]:
            if content := storage.read_json(path, None):
                storage.replace(self.private / path.relative_to(self.data), storage.to_json(content))
        saved_keys = [] if release.EMPTIES_KEYS else storage.read_json(self.data / KEYS, [])
        keys = {entry["key"]: entry for entry in saved_keys + logged_keys}
        storage.replace(self.private / KEYS, storage.to_json(list(keys.values())))
        if (self.data / SERIES).exists():
            storage.replace(self.private / SERIES, (self.data / SERIES).read_bytes())
            os.utime(self.private / SERIES, (0, 0))

    def start(self, node_id):
        """Returns once the server listens and has completed its first save."""
        # A bound socket that does not listen reserves the port, and lets the server bind it too.
        with socket.socket() as reservation:
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reservation.bind(("127.0.0.1", 0))
            host, port = self.address = reservation.getsockname()
            command = [release.BACKEND, "-H", host, "-p", str(port), "-d", self.private, "--node-id", node_id]
            self.process = subprocess.Popen(["setpriv", "--pdeathsig=KILL", *command], stdout=subprocess.DEVNULL)
            while not self.is_ready():
                if self.process.poll() is not None:
                    sys.exit("the real server has exited")
                time.sleep(0.01)

    def is_ready(self):
        try:
            socket.create_connection(self.address).close()
            return (self.private / SERIES).stat().st_mtime > 0
        except OSError:
            return False

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def write_back(self, pattern):
        for path in self.private.glob(pattern):
            # The server's periodic save truncates a file before it rewrites it.
            while (content := storage.read_json(path, None)) is None:
                time.sleep(0.01)
            encoded = storage.encode(storage.to_json(content))
            storage.replace(self.data / path.relative_to(self.private), encoded)

    def write_back_series(self):
        storage.replace(self.data / SERIES, (self.private / SERIES).read_bytes())

    def send(self, request):
        # access.py applies the rate limit, so each request here names another client.
        client = ipaddress.ip_address("2001:db8::") + next(self.requests)
        headers = {**request.headers, "x-forwarded-for": str(client), "content-length": len(request.body)}
        connection = http.client.HTTPConnection(*self.address)
        try:
            connection.request(request.method, request.target, request.body, headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()
