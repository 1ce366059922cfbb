"""Prints the secrets in an export of aegis-updates, as JSON.

Usage: python3 read_export.py FILE

FILE is carried.json, stopped.json or replaced-secrets.json. It names its key, which this user must be
able to read. The script needs OpenSSL's libcrypto, and changes no file.
"""

import base64
import ctypes
import ctypes.util
import json
import sys
from pathlib import Path

KEY_BYTES = 32
NONCE_BYTES = 12
TAG_BYTES = 16
SET_TAG = 0x11


def decrypt(key: bytes, data: bytes) -> bytes:
    """Opens an AES-256-GCM message, which consists of its nonce, its text and its tag."""
    nonce, text, tag = data[:NONCE_BYTES], data[NONCE_BYTES:-TAG_BYTES], data[-TAG_BYTES:]
    crypto = ctypes.CDLL(ctypes.util.find_library("crypto") or "libcrypto.so.3")
    crypto.EVP_CIPHER_CTX_new.restype = ctypes.c_void_p
    crypto.EVP_aes_256_gcm.restype = ctypes.c_void_p
    context = ctypes.c_void_p(crypto.EVP_CIPHER_CTX_new())
    cipher = ctypes.c_void_p(crypto.EVP_aes_256_gcm())
    plain = ctypes.create_string_buffer(len(text))
    length = ctypes.byref(ctypes.c_int())
    if not (
        len(key) == KEY_BYTES
        and text
        and crypto.EVP_DecryptInit_ex(context, cipher, None, key, nonce) == 1
        and crypto.EVP_DecryptUpdate(context, plain, length, text, len(text)) == 1
        and crypto.EVP_CIPHER_CTX_ctrl(context, SET_TAG, TAG_BYTES, tag) == 1
        and crypto.EVP_DecryptFinal_ex(context, plain, length) == 1
    ):
        raise ValueError("the key does not match, or the file is damaged")
    return plain.raw


def print_secrets(file: Path) -> None:
    stored = json.loads(file.read_bytes())
    export = stored.get("carried", stored) or {"secrets": {}}
    if "ciphertext" in export:
        key = Path(export["key_file"]).read_bytes()
        export = json.loads(decrypt(key, base64.b64decode(export["ciphertext"])))
    print(json.dumps(export["secrets"], indent=2))
    if "unparsed" in export:
        print(export["unparsed"])


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    try:
        print_secrets(Path(sys.argv[1]))
    except (OSError, ValueError, KeyError) as error:
        sys.exit(f"Failed to read {sys.argv[1]}: {error}.")


if __name__ == "__main__":
    main()
