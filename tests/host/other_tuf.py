"""Drives python-tuf and securesystemslib for the interoperability tests.

make DIRECTORY FILE         Publishes FILE as aegis-server 1.0.0.
make-foreign DIRECTORY FILE Like make, but without a release manifest and with a delegation.
read DIRECTORY ROOT NAME    Prints the target NAME, as fetched by a client that trusts ROOT.
certify DIRECTORY FILE      Writes two builders' certificates for FILE, and their public keys.
certified CERTIFICATE KEY   Verifies a certificate and prints the digest that it certifies.
"""

import hashlib
import json
import pathlib
import platform
import sys
import tempfile
from datetime import datetime, timedelta, timezone

from cryptography.hazmat.primitives import serialization
from securesystemslib.dsse import Envelope
from securesystemslib.signer import CryptoSigner, SSlibKey
from tuf.api.exceptions import DownloadHTTPError
from tuf.api.metadata import DelegatedRole, Delegations, Metadata, MetaFile, Root, Snapshot, TargetFile, Targets, Timestamp
from tuf.ngclient import FetcherInterface, Updater


def make(directory, file, foreign=False):
    ends = datetime.now(timezone.utc).replace(microsecond=0) + timedelta(days=30)
    signers = {role: CryptoSigner.generate_ed25519() for role in ("root", "timestamp", "snapshot", "targets")}
    target = TargetFile.from_file("server/aegis", str(file))
    target.unrecognized_fields["custom"] = {
        "product": "aegis-server",
        "version": "1.0.0",
        "platform": f"{platform.machine()}-linux",
        "signed-off-by": "somebody else's field",
    }
    root = Root(expires=ends, consistent_snapshot=True)
    for role, signer in signers.items():
        root.add_key(signer.public_key, role)
    roles = {
        "targets": Targets(expires=ends, targets={target.path: target}),
        "snapshot": Snapshot(expires=ends, meta={"targets.json": MetaFile(1)}),
        "timestamp": Timestamp(expires=ends, snapshot_meta=MetaFile(1)),
        "root": root,
    }
    if foreign:
        target.unrecognized_fields.clear()
        signers["team"] = CryptoSigner.generate_ed25519()
        key = signers["team"].public_key
        team = DelegatedRole("team", [key.keyid], 1, False, ["team/*"])
        roles["targets"].delegations = Delegations({key.keyid: key}, {"team": team})
        roles["snapshot"].meta["team.json"] = MetaFile(1)
        roles["team"] = Targets(expires=ends)
    metadata = directory / "metadata"
    metadata.mkdir(parents=True)
    for role, signed in roles.items():
        whole = Metadata(signed)
        whole.sign(signers[role])
        whole.to_file(str(metadata / ("timestamp.json" if role == "timestamp" else f"1.{role}.json")))
    at = directory / "targets/server" / f"{target.hashes['sha256']}.aegis"
    at.parent.mkdir(parents=True)
    at.write_bytes(file.read_bytes())


class Disk(FetcherInterface):
    def _fetch(self, url):
        path = pathlib.Path(url.removeprefix("file://"))
        if not path.exists():
            raise DownloadHTTPError(url, 404)
        yield path.read_bytes()


def read(directory, root, name):
    with tempfile.TemporaryDirectory() as kept:
        updater = Updater(
            kept,
            f"file://{directory}/metadata/",
            kept,
            f"file://{directory}/targets/",
            Disk(),
            bootstrap=root.read_bytes(),
        )
        updater.refresh()
        found = updater.get_targetinfo(name)
        print(pathlib.Path(updater.download_target(found)).read_text(), end="")


def certify(directory, file):
    digest = hashlib.sha256(file.read_bytes()).hexdigest()
    signers = {"ed25519": CryptoSigner.generate_ed25519(), "ecdsa": CryptoSigner.generate_ecdsa()}
    for name, signer in signers.items():
        statement = {
            "_type": "https://in-toto.io/Statement/v1",
            "subject": [{"name": "other.txt", "digest": {"sha256": "0" * 64}}, {"name": "it", "digest": {"sha256": digest}}],
            "predicateType": "https://slsa.dev/provenance/v1",
            "predicate": {
                "buildDefinition": {"buildType": "https://build.example/v1", "externalParameters": {"any": ["thing"]}},
                "runDetails": {"builder": {"id": f"https://{name}.example"}, "metadata": {"invocationId": "7"}},
            },
        }
        envelope = Envelope(json.dumps(statement).encode(), "application/vnd.in-toto+json", {})
        envelope.sign(signer)
        (directory / f"{name}.json").write_text(json.dumps(envelope.to_dict()))
        private = serialization.load_pem_private_key(signer.private_bytes, None)
        public = private.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        (directory / f"{name}.pub").write_bytes(public)


def certified(certificate, key):
    public = SSlibKey.from_crypto(serialization.load_pem_public_key(key.read_bytes()))
    # `verify` only tries keys whose ID matches a signature, and ours have an empty ID.
    public.keyid = ""
    envelope = Envelope.from_dict(json.loads(certificate.read_text()))
    envelope.verify([public], 1)
    print(json.loads(envelope.payload)["subject"][0]["digest"]["sha256"], end="")


if __name__ == "__main__":
    verb, directory, *rest = sys.argv[1:]
    directory = pathlib.Path(directory)
    of_two = {"make": make, "certify": certify, "certified": certified}
    of_two["make-foreign"] = lambda directory, file: make(directory, file, foreign=True)
    if verb in of_two:
        of_two[verb](directory, pathlib.Path(rest[0]))
    else:
        read(directory, pathlib.Path(rest[0]), rest[1])
