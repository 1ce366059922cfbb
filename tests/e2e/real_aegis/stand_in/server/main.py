"""A stand-in for Aegis after 0.3.0. It follows upstream's source; no later binary has been run."""

import argparse
import signal
import sys
import tempfile
import threading
from pathlib import Path

import release
from database import Database
from transport import Server

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--host", required=True)
parser.add_argument("--port", required=True, type=int)
parser.add_argument("--node-id", required=True)
parser.add_argument("--data-dir", required=True, type=Path)
options = parser.parse_args(sys.argv[2:])

# If this process is killed, the private directory is deleted with the test's directory.
with tempfile.TemporaryDirectory(dir=options.data_dir.parent) as private:
    database = Database(options.data_dir, Path(private), options.node_id)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    server = Server((options.host, options.port), database.respond)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    while not signal.sigtimedwait([signal.SIGTERM], release.SAVE_SECONDS):
        database.save()
    database.stop()
