"""Writes to every model of a real Aegis, and checks a node against what was acknowledged. For `backups.sh`.

A log has one `Record` per line. No request is retried, and each has a connection of its own. If
AEGIS_ADMIN_PASSWORD is set, the client logs in first.
"""

import argparse
import base64
import hashlib
import http.client
import itertools
import json
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

# Seconds between two writes. Aegis accepts 100 SQL statements a minute from one client.
INTERVALS = {
    "sql": 0.75,
    "keys": 0.1,
    "documents": 0.1,
    "timeseries": 0.2,
    "graph": 0.2,
    "vault": 0.5,
    "shield": 2.0,
}
# A restore adds to these models, and replaces the others.
MERGED = {"vault", "shield"}
# Part of every secret's value, and of nothing else.
SECRET_MARKER = "hush7f3a9c51"
REWRITERS = 2
BALLAST_RECORDS_PER_MEGABYTE = 4
# Aegis 0.3.0 cannot load a compressed collection of more than 64 MiB of JSON, and Base64 adds a third.
BALLAST_FILE_MEGABYTES = 40


class Record(NamedTuple):
    model: str
    name: str
    value: str | float
    sent: float = 0
    acknowledged: float = 0


class RequestError(Exception):
    pass


class Node:
    def __init__(self, address: str, client: int) -> None:
        self.address = address
        self.connections: set[http.client.HTTPConnection] = set()
        # Without X-Forwarded-For, all clients and the peers would share one rate limit.
        self.headers = {"Content-Type": "application/json", "X-Forwarded-For": f"192.0.2.{client}"}
        if password := os.environ.get("AEGIS_ADMIN_PASSWORD"):
            session = self.send("auth/login", {"username": "admin", "password": password})
            self.headers["Authorization"] = f"Bearer {session['token']}"

    def send(self, path: str, body: object = None, method: str = "POST") -> Any:
        connection = http.client.HTTPConnection(self.address, timeout=120)
        method, text = ("GET", None) if body is None else (method, json.dumps(body))
        try:
            connection.connect()
            self.connections.add(connection)
            connection.request(method, f"/api/v1/{path}", text, self.headers)
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise RequestError(f"{method} {path}: {error!r}") from error
        finally:
            self.connections.discard(connection)
            connection.close()
        reply = json.loads(content) if response.status < 300 else None
        if reply is None or (isinstance(reply, dict) and reply.get("success") is False):
            raise RequestError(f"{method} {path}: {response.status} {content[:200]!r}")
        return reply

    def write(self, model: str, name: str, value: str | float) -> None:
        match model:
            case "sql":
                self.send("query", {"sql": f"INSERT INTO items VALUES ('{name}', '{value}')"})
            case "keys" | "rewrites":
                self.send("kv/keys", {"key": name, "value": value})
            case "documents":
                self.send("documents/collections/items/documents", {"id": name, "document": {"text": value}})
            case "timeseries":
                self.send("timeseries/write", {"metric": "items", "tags": {"id": name}, "value": value})
            case "graph":
                self.send("graph/nodes", {"label": name, "properties": {"text": value}})
            case "vault":
                self.send(f"vault/secrets/{name}", {"value": value}, "PUT")
            case "shield":
                self.send("shield/allowlist", {"ip": name})

    def read(self, model: str, names: list[str]) -> list[tuple[str, Any]]:
        """Returns the name and value of each record. Only the ballast is read by `names`."""
        match model:
            case "sql":
                rows = self.send("query", {"sql": "SELECT id, text FROM items"})["data"]["rows"]
                return [(name, value) for name, value in rows]
            case "keys":
                keys = self.send("kv/keys?prefix=item&limit=1000000")["keys"]
                return [(it["key"], it["value"]) for it in keys]
            case "documents":
                documents = self.send("documents/collections/items/documents")["documents"]
                return [(it["id"], it["data"]["text"]) for it in documents]
            case "timeseries":
                series = self.send("timeseries/query", {"metric": "items"})["series"]
                return [(it["tags"]["id"], point["value"]) for it in series for point in it["points"]]
            case "graph":
                return [(it["label"], it["properties"]["text"]) for it in self.send("graph/data")["nodes"]]
            case "vault":
                return [(it, self.send(f"vault/secrets/{it}")["value"]) for it in self.send("vault/secrets")["keys"]]
            case "shield":
                return [(it, "allowed") for it in self.send("shield/allowlist")["allowlist"]]
            case _:
                replies = map(self.send, names)
                return list(zip(names, (digest(it.get("value") or it["data"]["text"]) for it in replies), strict=True))


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def invent(model: str) -> tuple[str, str | float]:
    """Returns the name and the value of a new record."""
    unique = os.urandom(6).hex()
    match model:
        case "shield":
            return f"2001:db8::{unique[:4]}:{unique[4:8]}:{unique[8:]}", "allowed"
        case "timeseries":
            return f"item{unique}", int(unique[:6], 16)
        case "vault":
            return f"item{unique}", f'{SECRET_MARKER}-{unique} "é\\\n'
        case "rewrites":
            return "rewritten", unique
        case _:
            # Repetitive, so that Aegis 0.3.0 compresses the collection.
            return f"item{unique}", f"value-{unique}-{'x' * 60}"


def prepare(options: argparse.Namespace) -> None:
    """Creates the collection and the metric, and the table unless a peer has replicated it."""
    node = Node(options.address, 1)
    if not node.send("tables")["tables"]:
        node.send("query", {"sql": "CREATE TABLE items (id TEXT, text TEXT)"})
    node.send("documents/collections", {"name": "items"})
    node.send("timeseries/metrics", {"name": "items", "metric_type": "gauge"})


def send(options: argparse.Namespace) -> None:
    """Sends one request."""
    Node(options.address, 1).send(options.path, json.loads(options.body), options.method)


def write(options: argparse.Namespace) -> None:
    """Prints the log until SIGTERM, or until each model has --count records. Fails if a request has failed."""
    node = Node(options.address, 2)
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    lock = threading.Lock()
    waits: list[float] = []
    failures: list[RequestError] = []

    def keep_writing(model: str) -> None:
        for _ in itertools.islice(itertools.count(), options.count):
            name, value = invent(model)
            sent = time.time()
            try:
                node.write(model, name, value)
                if model in INTERVALS:
                    with lock:
                        print(json.dumps(Record(model, name, value, sent, time.time())._asdict()), flush=True)
            except RequestError as error:
                failures.append(error)
                print(f"request failed at {sent:.3f}: {error}", file=sys.stderr)
                stop.wait(0.2)
            waits.append(time.time() - sent)
            if stop.wait(0 if options.count else INTERVALS.get(model, 0)):
                return

    def stretch_writes() -> None:
        """Makes the file change for as long as a request is open, as on a slow disk.

        On a fast one, Aegis spends most of a write on encoding, and a copy often fits between two writes.
        """
        while not stop.wait(0.001):
            if node.connections:
                os.utime(options.rewrite)

    models = options.models
    if options.rewrite:
        models += ["rewrites"] * REWRITERS
        os.nice(-15)
        threading.Thread(target=stretch_writes, daemon=True).start()
    with ThreadPoolExecutor(len(models)) as pool:
        list(pool.map(keep_writing, models))
    print(f"{len(waits)} requests, {len(failures)} failed, the slowest took {max(waits):.1f} s", file=sys.stderr)
    sys.exit(bool(failures))


def compare(model: str, stored: list[tuple[str, Any]], due: list[Record], late: list[Record]) -> Iterator[str]:
    values = dict(stored)
    if not due:
        yield f"{model}: the logs require no record, so nothing was checked"
    if len(values) < len(stored):
        yield f"{model}: {len(stored) - len(values)} records are stored twice"
    for problem, records in {
        "missing": [it for it in due if it.name not in values],
        "changed": [it for it in due if values.get(it.name, it.value) != it.value],
        "newer than the backup": [it for it in late if it.name in values and model not in MERGED],
    }.items():
        if records:
            yield f"{model}: {len(records)} records are {problem}, from {records[0].name} at {records[0].sent:.3f}"


def check(options: argparse.Namespace) -> None:
    """Fails unless the node has each record acknowledged before --began, and none sent after --ended."""
    node = Node(options.address, 3)
    records = [Record(**json.loads(line)) for log in options.logs for line in log.read_text().splitlines()]
    has_ballast = any(it.model == "ballast" for it in records)
    problems: list[str] = []
    counts = []
    for model in options.models + ["ballast"] * has_ballast:
        deadline = options.began - (options.lag if model == "timeseries" else 0)
        due = [it for it in records if it.model == model and it.acknowledged < deadline]
        late = [it for it in records if it.model == model and it.sent > options.ended]
        counts.append(f"{model} {len(due)}")
        try:
            problems += compare(model, node.read(model, [it.name for it in due]), due, late)
        except RequestError as error:
            problems.append(f"{model}: {error}")
    print("\n".join(problems) or f"{options.address} has every record: {', '.join(counts)}")
    sys.exit(bool(problems))


def ballast(options: argparse.Namespace) -> None:
    """Writes the files of a stopped Aegis, and prints their log. No compression gets them below the size."""

    def entries(prefix: str, megabytes: int) -> Iterator[str]:
        for number in range(megabytes * BALLAST_RECORDS_PER_MEGABYTE):
            name = f"ballast{number}"
            text = base64.b64encode(os.urandom(10**6 // BALLAST_RECORDS_PER_MEGABYTE)).decode()
            print(json.dumps(Record("ballast", f"{prefix}/{name}", digest(text))._asdict()))
            times = dict.fromkeys(["created_at", "updated_at"], "2026-01-01T00:00:00Z")
            entry = {"key": name, "value": text, **times} if options.keys else {"_id": name, "text": text}
            yield ("," if number else "") + json.dumps(entry)

    def save(path: Path, content: Iterator[str]) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("w") as file:
            file.writelines(itertools.chain("[", content, "]"))

    if options.keys:
        save(options.directory / "kv_store.json", entries("kv/keys", options.megabytes))
        return
    for start in range(0, options.megabytes, BALLAST_FILE_MEGABYTES):
        megabytes = min(BALLAST_FILE_MEGABYTES, options.megabytes - start)
        content = entries(f"documents/collections/ballast{start}/documents", megabytes)
        save(options.directory / f"documents/ballast{start}.json", content)


def memory(options: argparse.Namespace) -> None:
    """At SIGTERM, prints the peak resident megabytes of a host's daemon, helper and `node` command."""
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    peaks = {"daemon": 0, "helper": 0, "command": 0}
    while not stop.wait(0.1):
        for process in options.proc.glob("[0-9]*"):
            try:
                if (process / "exe").readlink().name != "aegis-updates":
                    continue
                verb = (process / "cmdline").read_text().split("\0")[1]
                kilobytes = int((process / "status").read_text().split("VmHWM:")[1].split()[0])
            except (OSError, IndexError):
                continue
            role = {"serve": "daemon", "node": "command"}.get(verb, "helper")
            peaks[role] = max(peaks[role], kilobytes // 1000)
    print(json.dumps(peaks))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)

    def add(run: Callable[[argparse.Namespace], None], **positionals: Callable[[str], Any]) -> argparse.ArgumentParser:
        command = commands.add_parser(run.__name__, help=run.__doc__)
        command.set_defaults(run=run)
        for name, parse in positionals.items():
            command.add_argument(name, type=parse)
        return command

    add(prepare, address=str)
    add(send, address=str, method=str, path=str, body=str)
    add(memory, proc=Path)
    add(ballast, directory=Path, megabytes=int).add_argument("--keys", action="store_true")
    writer = add(write, address=str)
    writer.add_argument("--count", type=int)
    writer.add_argument("--rewrite", type=Path, help="the file of the keys, to rewrite it without a pause")
    checker = add(check, address=str)
    checker.add_argument("logs", type=Path, nargs="+")
    checker.add_argument("--began", type=float, default=math.inf)
    checker.add_argument("--ended", type=float, default=math.inf)
    checker.add_argument("--lag", type=float, default=0, help="seconds by which time series may be behind")
    for command in (writer, checker):
        command.add_argument("--models", type=lambda it: it.split(","), default=list(INTERVALS))
    options = parser.parse_args()
    options.run(options)


main()
