#!/usr/bin/python3
"""Writes keys directly to Aegis nodes, with clients that never retry.

Prints "ready" once every client has written, runs until its input closes, and prints each client's
figures. Fails if an acknowledged write is missing, or if a client cannot write at the end.
"""

import argparse
import json
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import requests

INTERVAL_S = 0.2
TIMEOUT_S = 60
HEADERS = {"content-type": "application/json"}
# The benchmark's nodes connect to each other from 127.0.0.1.
SOURCES = {"peer": "127.0.0.1", "own": "127.0.0.9"}
# Aegis rewrites all keys at each write, so the client without pauses reuses a few.
UNPACED_KEYS = 50


# Each of these three returns a function that posts a body, and returns the error or "".
def curl(url):
    def send(body):
        command = ["curl", "-fsm", str(TIMEOUT_S), "--noproxy", "*", "--json", body, url]
        code = subprocess.call(command, stdout=subprocess.DEVNULL)
        return f"exit code {code}" if code else ""

    return send


def session(url, source=None, keep_alive=True):
    pool = new_session()
    if source:
        pool.get_adapter(url).init_poolmanager(1, 1, source_address=(source, 0))
    headers = HEADERS if keep_alive else {**HEADERS, "connection": "close"}

    def send(body):
        try:
            response = pool.post(url, body, headers=headers, timeout=TIMEOUT_S)
        except requests.RequestException as error:
            cause = error
            while cause.__context__ and not isinstance(cause, (ConnectionError, TimeoutError)):
                cause = cause.__context__
            return type(cause).__name__
        finally:
            if not keep_alive:
                pool.close()
        return "" if response.ok else f"HTTP {response.status_code}"

    return send


def fetch(url):
    command = ["node", Path(__file__).with_name("fetch.mjs"), url, str(TIMEOUT_S)]
    node = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def send(body):
        print(body, file=node.stdin, flush=True)
        return (node.stdout.readline() or "Node exited").strip()

    return send


def new_session():
    pool = requests.Session()
    pool.trust_env = False
    return pool


class Writer(threading.Thread):
    """One connection's writes to one node. Each write's value is its sequence number."""

    def __init__(self, prefix, client, url, send, stop):
        super().__init__(daemon=True)
        self.prefix, self.client, self.url, self.send, self.stop = prefix, client, url, send, stop
        self.is_paced = client != "unpaced"
        self.total, self.longest_s = 0, 0
        self.errors, self.acknowledged = [], {}
        self.has_recovered = False

    def write(self):
        self.total += 1
        key = f"{self.prefix}{self.total if self.is_paced else self.total % UNPACED_KEYS}"
        error = self.send(json.dumps({"key": key, "value": self.total}))
        if error:
            self.errors.append((time.strftime("%T"), error))
        else:
            self.acknowledged[key] = self.total
        return not error

    def run(self):
        while not self.stop.is_set():
            began = time.monotonic()
            is_written = self.write()
            elapsed = time.monotonic() - began
            self.longest_s = max(self.longest_s, elapsed)
            # Without a pause after a failure, the count would measure the processor's speed.
            if self.is_paced or not is_written:
                self.stop.wait(INTERVAL_S - elapsed)
        self.has_recovered = self.write()

    def count_lost(self):
        query = {"prefix": self.prefix, "limit": 1_000_000}
        keys = new_session().get(self.url, params=query, timeout=TIMEOUT_S).json()["keys"]
        stored = {entry["key"]: entry["value"] for entry in keys}
        # A later write to a reused key may have been applied without an acknowledgement.
        return sum(stored.get(key, 0) < value for key, value in self.acknowledged.items())


def connections(urls, is_benchmark):
    for url in urls:
        if is_benchmark:
            for client, source in SOURCES.items():
                for keep_alive in (True, False):
                    yield client, url, session(url, source, keep_alive)
        else:
            for client, connect in [("curl", curl), ("requests", session), ("fetch", fetch)]:
                yield client, url, connect(url)
    if not is_benchmark:
        yield "unpaced", urls[0], session(urls[0])


def report(options, client, writers):
    """Prints one client's figures, and returns whether they are acceptable."""
    figures = {
        "failed": sum(len(writer.errors) for writer in writers),
        "total": sum(writer.total for writer in writers),
        "longest_ms": round(1000 * max(writer.longest_s for writer in writers)),
        "lost": sum(writer.count_lost() for writer in writers),
        "stuck": sum(not writer.has_recovered for writer in writers),
    }
    prefix = f"{options.phase}_{client}_" if options.benchmark else ""
    fields = " ".join(f"{prefix}{name}={value}" for name, value in figures.items())
    print(f"{options.phase:9} {client:9} {fields}")
    for writer in writers:
        if writer.errors:
            causes = dict(Counter(error for _, error in writer.errors))
            print(f"    {writer.url} from {writer.errors[0][0]}: {causes}")
    has_failed = options.no_failures and writers[0].is_paced and figures["failed"]
    return not (has_failed or figures["lost"] or figures["stuck"])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--benchmark", action="store_true", help="compare source addresses")
    parser.add_argument("--no-failures", action="store_true", help="no paced request may fail")
    parser.add_argument("phase")
    parser.add_argument("nodes", nargs="+", metavar="HOST:PORT")
    options = parser.parse_args()
    urls = [f"http://{node}/api/v1/kv/keys" for node in options.nodes]
    stop = threading.Event()
    writers = [
        Writer(f"{options.phase}-{index}-", *connection, stop)
        for index, connection in enumerate(connections(urls, options.benchmark))
    ]
    for writer in writers:
        if not writer.write():
            sys.exit(f"{writer.client} cannot write to {writer.url}: {writer.errors}")
    for writer in writers:
        writer.start()
        time.sleep(INTERVAL_S / len(writers))
    print("ready", flush=True)
    sys.stdin.read()
    stop.set()
    clients = {}
    for writer in writers:
        writer.join()
        clients.setdefault(writer.client, []).append(writer)
    results = [report(options, client, group) for client, group in clients.items()]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
