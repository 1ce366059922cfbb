"""The vault from 0.3.1, which keeps its secrets only if it has a stored key.

Nothing is encrypted: the key file holds the passphrase, and the secrets follow a tag of the key.
"""

import hashlib
import json
import os

import release
import storage
from transport import NOT_FOUND

ROUTES = ("vault/status", "vault/seal", "vault/unseal", "vault/secrets")


class Vault:
    def __init__(self, data):
        self.file, key_file = data / "vault/vault.dat", data / "vault/vault.key"
        passphrase = None if release.IGNORES_PASSPHRASE else os.environb.get(b"AEGIS_VAULT_PASSPHRASE")
        if passphrase and not key_file.exists():
            storage.replace(key_file, passphrase)
        if key_file.exists():
            self.key = key_file.read_bytes()
        else:
            self.key = passphrase = os.urandom(32)
        # As long as the nonce and the tag of upstream's encryption.
        self.tag = hashlib.sha224(self.key).digest()
        self.is_sealed, self.secrets = True, {}
        self.unseal(passphrase)

    def unseal(self, passphrase):
        if passphrase != self.key:
            return 403, {"error": "invalid passphrase"}
        self.is_sealed = False
        if self.file.exists() and (stored := self.file.read_bytes()).startswith(self.tag):
            self.secrets = json.loads(stored.removeprefix(self.tag))["secrets"]
        return 200, {"status": "unsealed"}

    def respond(self, request):
        match request.method, request.route.split("/", 2)[1:]:
            case "GET", ["status"]:
                return 200, {"sealed": self.is_sealed, "secret_count": len(self.secrets), "transit_key_count": 0}
            case "POST", ["seal"]:
                self.is_sealed, self.secrets = True, {}
                return 200, {"status": "sealed"}
            case "POST", ["unseal"]:
                return self.unseal(request.parameters["passphrase"].encode())
            case "GET", ["secrets", name]:
                return (200, {"key": name, "value": self.secrets[name]}) if name in self.secrets else NOT_FOUND
            case _ if self.is_sealed:
                return 500, {"error": "vault is sealed"}
            case "GET", ["secrets"]:
                return 200, {"keys": list(self.secrets)}
            case "PUT", ["secrets", name]:
                self.secrets[name] = request.parameters["value"]
                storage.replace(self.file, self.tag + storage.to_json({"secrets": self.secrets}))
                return 200, {"status": "ok", "key": name}
        return NOT_FOUND
