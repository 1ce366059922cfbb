#!/usr/bin/python3
"""Writes keys, rows, documents and secrets to Aegis, for `waiting_balancers.sh` and `upgrade.sh`.

Each proxy gets two clients per node, each with its own source address. One keeps its connection
open. Without proxies, each node gets one client, which connects to it for every request. A client
repeats a request only after a 401, once it has logged in again.

Prints "ready" once every client has written, and runs until SIGTERM. Each client then reads its
records back. If Aegis has users, set AEGIS_ADMIN_USERNAME and AEGIS_ADMIN_PASSWORD.
"""

import argparse
import http.client
import itertools
import json
import os
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

# Every fourth write is SQL: 30 a minute, and Aegis allows each client 100.
INTERVAL_S = 0.5
# Longer than either proxy waits.
TIMEOUT_S = 90
# Each node restarts in the roll and in the rollback, and forgets its logins both times.
RESTARTS = 2
MODELS = ("keys", "rows", "documents", "secrets")
DOCUMENTS = "documents/collections/waiting/documents"
EXIT_UNREADABLE, EXIT_FAILED = 3, 4
HAS_USERS = "AEGIS_ADMIN_USERNAME" in os.environ


class RequestError(Exception):
    """A request got no response, or an unexpected status."""


class Session:
    """A login at one address, from one source address."""

    def __init__(self, address, source, keep_alive=False, headers=()):
        self.source, self.keep_alive = source, keep_alive
        self.headers = {"Content-Type": "application/json", **dict(headers)}
        self.connection = http.client.HTTPConnection(
            address, timeout=TIMEOUT_S, source_address=(source, 0)
        )
        self.token, self.expired_logins, self.longest_s = "", 0, 0.0
        if HAS_USERS:
            self.log_in()

    def send(self, method, path, body):
        headers = dict(self.headers)
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        payload = None if body is None else json.dumps(body).encode()
        started = time.monotonic()
        try:
            self.connection.request(method, f"/api/v1/{path}", payload, headers)
            response = self.connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise RequestError(f"{method} {path}: {error!r}") from error
        finally:
            self.longest_s = max(self.longest_s, time.monotonic() - started)
            if not self.keep_alive:
                self.connection.close()

    def log_in(self):
        login = {
            "username": os.environ["AEGIS_ADMIN_USERNAME"],
            "password": os.environ["AEGIS_ADMIN_PASSWORD"],
        }
        status, content = self.send("POST", "auth/login", login)
        if status != 200:
            raise RequestError(f"login: HTTP {status} {content[:100]!r}")
        self.token = json.loads(content)["token"]

    def call(self, method, path, body=None):
        """Returns the response's JSON, or None if a GET finds no such record."""
        status, content = self.send(method, path, body)
        # The node can restart between a login and the repeated request.
        for _ in range(3):
            if status != 401 or not HAS_USERS:
                break
            self.expired_logins += 1
            self.log_in()
            status, content = self.send(method, path, body)
        if (method, status) == ("GET", 404):
            return None
        if status not in (200, 201):
            raise RequestError(f"{method} {path}: HTTP {status} {content[:100]!r}")
        return json.loads(content)

    def sql(self, statement):
        return self.call("POST", "query", {"sql": statement})["data"]

    def node(self):
        return self.call("GET", "cluster/info")["id"]


class Client:
    """One application. Each record's value is its name, which no other record has."""

    def __init__(self, proxy, node, session):
        self.proxy, self.node, self.session = proxy, node, session
        self.prefix = "c" + session.source.replace(".", "_")
        self.numbers = itertools.count()
        self.acknowledged = {model: [] for model in MODELS}
        self.failures, self.unreadable, self.repeated_rows = [], Counter(), 0

    def write(self):
        number = next(self.numbers)
        model, name = MODELS[number % len(MODELS)], f"{self.prefix}_{number}"
        if model == "keys":
            self.session.call("POST", "kv/keys", {"key": name, "value": name})
        elif model == "rows":
            self.session.sql(f"INSERT INTO waiting VALUES ('{self.prefix}', '{name}')")
        elif model == "documents":
            self.session.call("POST", DOCUMENTS, {"id": name, "document": {"value": name}})
        else:
            self.session.call("PUT", f"vault/secrets/{name}", {"value": name})
        self.acknowledged[model].append(name)

    def write_until(self, stop, offset_s):
        stop.wait(offset_s)
        while not stop.wait(INTERVAL_S):
            try:
                self.write()
            except RequestError as error:
                self.failures.append(f"{time.strftime('%T')} {error}")

    def read(self, model, name):
        route = {"keys": "kv/keys", "documents": DOCUMENTS, "secrets": "vault/secrets"}[model]
        record = self.session.call("GET", f"{route}/{name}") or {}
        return (record.get("data", {}) if model == "documents" else record).get("value")

    def read_back(self):
        self.session.connection.close()
        # One query, because of the rate limit. The table has no key, so a repeated POST shows.
        result = self.session.sql(f"SELECT name FROM waiting WHERE client = '{self.prefix}'")
        rows = Counter(name for (name,) in result["rows"])
        self.repeated_rows = sum(rows.values()) - len(rows)
        for model, names in self.acknowledged.items():
            for name in names:
                is_readable = name in rows if model == "rows" else self.read(model, name) == name
                self.unreadable[model] += not is_readable

    def problems(self):
        yield from self.failures
        if self.repeated_rows:
            yield f"{self.repeated_rows} rows were inserted twice"
        if HAS_USERS and self.session.expired_logins < RESTARTS:
            yield f"saw only {self.session.expired_logins} of {RESTARTS} restarts"


def wait_for_table(session, address):
    deadline = time.monotonic() + TIMEOUT_S
    while not session.call("GET", "tables")["tables"]:
        if time.monotonic() > deadline:
            sys.exit(f"{address}: the table was not replicated")
        time.sleep(INTERVAL_S)


def create_schema(address, source, is_first):
    """Every node gets the schema, so that it would accept the writes of a moved client."""
    session = Session(address, source)
    # Aegis replicates the statement, unless it has users.
    if is_first or HAS_USERS:
        session.sql("CREATE TABLE waiting (client TEXT, name TEXT)")
    else:
        wait_for_table(session, address)
    session.call("POST", "documents/collections", {"name": "waiting"})
    return session.node()


def choose_clients(proxy, address, nodes, sources):
    """Takes source addresses until the proxy's hash has given each node two clients."""
    clients, counts = [], Counter()
    for source in sources:
        session = Session(address, source)
        node = session.node()
        if counts[node] < 2:
            session.keep_alive = counts[node] == 1
            counts[node] += 1
            clients.append(Client(proxy, node, session))
        if len(clients) == 2 * len(nodes):
            return clients
    sys.exit(f"{proxy}: too few source addresses to reach every node: {dict(counts)}")


def connect_directly(address, node, source):
    """Without this header, the client would share one rate limit with Aegis's replication."""
    return Client("direct", node, Session(address, source, headers={"X-Forwarded-For": source}))


def report(proxy, clients):
    unreadable = ", ".join(
        f"{sum(client.unreadable[model] for client in clients)} of "
        f"{sum(len(client.acknowledged[model]) for client in clients)} {model}"
        for model in MODELS
    )
    failed = sum(len(client.failures) for client in clients)
    longest_s = max(client.session.longest_s for client in clients)
    print(f"{proxy}: unreadable: {unreadable}; failed: {failed}; longest: {longest_s:.1f} s")
    for client in clients:
        for problem in itertools.islice(client.problems(), 5):
            print(f"    {client.session.source} on {client.node}: {problem}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", nargs="+", required=True, metavar="HOST:PORT")
    parser.add_argument("--sources", nargs="+", required=True, metavar="ADDRESS")
    parser.add_argument("--proxies", nargs="+", default=[], metavar="NAME=HOST:PORT")
    options = parser.parse_args()
    nodes = {
        address: create_schema(address, options.sources[0], address == options.nodes[0])
        for address in options.nodes
    }
    sources = iter(options.sources)
    proxies = dict(proxy.split("=") for proxy in options.proxies)
    groups = {name: choose_clients(name, to, nodes, sources) for name, to in proxies.items()}
    if not proxies:
        groups["direct"] = [
            connect_directly(address, node, next(sources)) for address, node in nodes.items()
        ]
    clients = [client for group in groups.values() for client in group]
    for client in clients:
        for _ in MODELS:
            client.write()

    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    signal.signal(signal.SIGINT, lambda *_: stop.set())
    with ThreadPoolExecutor(len(clients)) as pool:
        writers = [
            pool.submit(client.write_until, stop, INTERVAL_S * index / len(clients))
            for index, client in enumerate(clients)
        ]
        print("ready", flush=True)
        for writer in writers:
            writer.result()
        list(pool.map(Client.read_back, clients))

    for name, group in groups.items():
        report(name, group)
    if any(sum(client.unreadable.values()) for client in clients):
        return EXIT_UNREADABLE
    return EXIT_FAILED if any(any(client.problems()) for client in clients) else 0


if __name__ == "__main__":
    sys.exit(main())
