"""The redo log of upstream's main branch, for writes of keys only. A payload is JSON, not bincode."""

import json
import struct
import zlib

RECORD_HEADER = struct.Struct("<II")


class RedoLog:
    def __init__(self, data):
        self.directory = data / "oplog"
        self.directory.mkdir(exist_ok=True)

    def generations(self):
        return sorted(self.directory.glob("*.log"))

    def records(self):
        for path in self.generations():
            with path.open("rb") as log:
                while len(header := log.read(RECORD_HEADER.size)) == RECORD_HEADER.size:
                    length, checksum = RECORD_HEADER.unpack(header)
                    payload = log.read(length)
                    if zlib.crc32(payload) != checksum:
                        break
                    yield json.loads(payload)

    def append(self, payload):
        with self.generations()[-1].open("ab") as log:
            log.write(RECORD_HEADER.pack(len(payload), zlib.crc32(payload)) + payload)

    def rotate(self):
        """Opens the next generation, and returns the earlier ones."""
        earlier = self.generations()
        number = int(earlier[-1].stem) + 1 if earlier else 1
        (self.directory / f"{number:016}.log").touch()
        return earlier
