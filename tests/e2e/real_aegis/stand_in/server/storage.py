"""Reads and writes data files. A frame has upstream's marker, but not its codec."""

import json
import zlib

import release

# The padding keeps a nearly empty file in plain JSON.
HEADER = b"NCZL".ljust(96, b"\0")


def encode(plain):
    frame = HEADER + zlib.compress(plain)
    return frame if release.COMPRESSES and len(frame) < len(plain) else plain


def read_json(path, default):
    """Like Aegis, skips a file that it cannot decode."""
    try:
        stored = path.read_bytes()
        if release.COMPRESSES and stored.startswith(HEADER):
            stored = zlib.decompress(stored[len(HEADER) :])
        return json.loads(stored)
    except (FileNotFoundError, ValueError, zlib.error):
        return default


def to_json(value):
    return json.dumps(value, separators=(",", ":")).encode()


def replace(path, content):
    path.parent.mkdir(exist_ok=True)
    temporary = path.with_name(path.name + ".tmp")
    temporary.write_bytes(content)
    temporary.replace(path)
