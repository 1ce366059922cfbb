"""What this release does, by its version and its faults."""

import json
import sys

_built = json.loads(sys.argv[1])
BACKEND, SHIELD, VERSION = _built["backend"], _built["shield"], _built["version"]
_version = tuple(map(int, VERSION.split(".")))

COMPRESSES = _version >= (0, 4, 0)
HAS_SEVEN_MODELS = _version >= (0, 5, 0)
LIMITS_POINTS = _version >= (0, 6, 0)
# Upstream's main branch, which still calls itself 0.6.0.
IS_MAIN = _version >= (0, 6, 1)
# An invented model, which aegis-updates must not know.
HAS_QUEUES = _version >= (9, 0, 0)
SAVE_SECONDS = 120 if LIMITS_POINTS else 30

_faults = set(_built["faults"])


def _has_fault(name):
    is_set = name in _faults
    _faults.discard(name)
    return is_set


# These apply to the models in models.py.
EMPTIES_MODELS = _has_fault("empties-models")
DROPS_A_RECORD = _has_fault("drops-a-record")
ALTERS_VALUES = _has_fault("alters-values")

EMPTIES_KEYS = _has_fault("empties-keys")
FAILS_ON_LOG = _has_fault("fails-on-log")
IGNORES_PASSPHRASE = _has_fault("ignores-passphrase")
RENAMES_COLLECTIONS = _has_fault("renames-collections")

if _faults:
    sys.exit(f"unknown faults: {_faults}")
