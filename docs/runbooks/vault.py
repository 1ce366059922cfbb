"""Keeps the secrets of an Aegis node across a restart by hand.

Usage: python3 vault.py save|restore URL FILE

`save` writes the secrets to FILE in plain text. `restore` waits for the node, writes the secrets that
it lacks, and deletes FILE. If Aegis has users, export AEGIS_ADMIN_USERNAME and AEGIS_ADMIN_PASSWORD.
A node on another host needs an https:// URL and a valid certificate. SSL_CERT_FILE names your own CA.
"""

import ipaddress
import json
import os
import socket
import ssl
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

SECRETS = "/api/v1/vault/secrets"
START_SECONDS = 300


def is_own_host(host: str) -> bool:
    """Returns whether every address of `host` belongs to this machine. Sends no packet to it."""
    for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM):
        try:
            with socket.socket(family, kind) as probe:
                probe.bind(address)
                # With `ip_nonlocal_bind`, only this call fails for another host's IPv4 address.
                probe.connect(probe.getsockname())
        except OSError:
            # `localhost` can also name ::1 on a host without IPv6.
            if not ipaddress.ip_address(address[0]).is_loopback:
                return False
    return True


class Node:
    def __init__(self, url: str) -> None:
        context = ssl.create_default_context()
        parts = urllib.parse.urlsplit(url)
        if is_own_host(parts.hostname or ""):
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        elif parts.scheme != "https":
            sys.exit(f"{url} would get the secrets unencrypted. Run this on the node's own host.")
        self.url = url.rstrip("/")
        self.headers = {"Content-Type": "application/json"}
        self.opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )

    def call(self, path: str, method: str = "GET", body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, self.headers, method=method)
        with self.opener.open(request, timeout=60) as response:
            return json.load(response)

    def wait(self) -> None:
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                self.call("/health")
                return
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.5)

    def log_in(self) -> None:
        if user := os.environ.get("AEGIS_ADMIN_USERNAME"):
            login = {"username": user, "password": os.environ.get("AEGIS_ADMIN_PASSWORD", "")}
            token = self.call("/api/v1/auth/login", "POST", login).get("token")
            if not token:
                sys.exit(f"{self.url} did not accept the login of {user}.")
            self.headers["Authorization"] = f"Bearer {token}"

    def names(self) -> list[str]:
        return list(self.call(SECRETS)["keys"])


def path_of(name: str) -> str:
    return f"{SECRETS}/{urllib.parse.quote(name, safe='')}"


def save(node: Node, file: Path) -> None:
    if file.exists():
        sys.exit(f"{file} exists, and may be the only copy of the secrets. Restore or delete it.")
    node.log_in()
    secrets = {name: node.call(path_of(name))["value"] for name in node.names()}
    os.umask(0o077)
    with file.open("x") as output:
        json.dump(secrets, output)
        output.flush()
        os.fsync(output.fileno())
    print(f"Saved {len(secrets)} secrets in {file}.")


def restore(node: Node, file: Path) -> None:
    secrets: dict[str, str] = json.loads(file.read_text())
    node.wait()
    node.log_in()
    missing = secrets.keys() - node.names()
    for name in missing:
        node.call(path_of(name), "PUT", {"value": secrets[name]})
    if any(node.call(path_of(name))["value"] != value for name, value in secrets.items()):
        sys.exit(f"Some secrets have another value now. The earlier values are still in {file}.")
    if secrets and not missing:
        print(f"No secret was missing. Delete {file} once you know that the node has restarted.")
        return
    file.unlink()
    print(f"Restored {len(missing)} secrets, and deleted {file}.")


def main() -> None:
    actions = {"save": save, "restore": restore}
    if len(sys.argv) != 4 or sys.argv[1] not in actions:
        sys.exit(__doc__)
    action, url, file = sys.argv[1:]
    try:
        actions[action](Node(url), Path(file))
    except OSError as error:
        is_refused = isinstance(error, urllib.error.HTTPError) and error.code == 401
        hint = " Export AEGIS_ADMIN_USERNAME and AEGIS_ADMIN_PASSWORD." if is_refused else ""
        sys.exit(f"Failed to {action} the secrets of {url} with {file}: {error}.{hint}")


if __name__ == "__main__":
    main()
