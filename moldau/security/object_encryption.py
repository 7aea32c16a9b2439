"""Encrypts the objects of tiered storage and the logins of mirrors with AES-256-GCM. Brokers import it on demand.

Each segment has a random data key, which is stored encrypted with a master key. So the master key can be rotated
without encrypting the segments again.

    object         nonce (12 bytes) | ciphertext | tag (16 bytes)        associated data: the object's name
    wrapped key    NAME:base64(nonce | encrypted data key | tag)         associated data: NAME, of the master key
"""

from __future__ import annotations

import os
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from moldau.core.base.files import Buffer

KEY_BYTES = 32
NONCE_BYTES = 12


class ObjectCipher:
    def __init__(self, key: bytes) -> None:
        self._aes = AESGCM(key)

    def encrypt(self, name: str, content: bytes) -> bytes:
        nonce = os.urandom(NONCE_BYTES)
        return nonce + self._aes.encrypt(nonce, content, name.encode())

    def decrypt(self, name: str, content: Buffer) -> bytes:
        """Decrypt and authenticate an object. Raise ValueError if the key, the name or the content is wrong."""
        try:
            return self._aes.decrypt(content[:NONCE_BYTES], memoryview(content)[NONCE_BYTES:], name.encode())
        except InvalidTag:
            raise ValueError(f"the key {name} is not the one that was used for encryption") from None


class MasterKeys:
    """Encrypts and decrypts data keys. `load` returns the master keys by name, with the current key first."""

    def __init__(self, load: Callable[[], Mapping[str, bytes]]) -> None:
        self._load = load

    def new_key(self) -> str:
        """Create a random data key, and return it encrypted with the current master key."""
        return _wrap(self._load(), os.urandom(KEY_BYTES))

    def cipher(self, wrapped: str) -> ObjectCipher:
        """Return the cipher for an encrypted data key. Raise ValueError if the master key is unknown or wrong."""
        return ObjectCipher(_unwrap(self._load(), wrapped))

    def rewrap(self, wrapped: list[str]) -> list[str]:
        """Encrypt data keys again with the current master key. Empty and undecryptable keys stay unchanged."""
        keys = self._load()
        result = list(wrapped)
        for position, key in enumerate(wrapped):
            if key and key.partition(":")[0] != next(iter(keys)):
                with suppress(ValueError):
                    result[position] = _wrap(keys, _unwrap(keys, key))
        return result


def _wrap(keys: Mapping[str, bytes], data_key: bytes) -> str:
    """Encrypt a data key with the first master key, and return it as `NAME:base64`."""
    name = next(iter(keys))
    return f"{name}:{b64encode(ObjectCipher(keys[name]).encrypt(name, data_key)).decode()}"


def _unwrap(keys: Mapping[str, bytes], wrapped: str) -> bytes:
    """Decrypt a data key of the form `NAME:base64` with the master key NAME."""
    name, _, text = wrapped.partition(":")
    if name not in keys:
        raise ValueError(f"this node has no key {name}")
    return ObjectCipher(keys[name]).decrypt(name, b64decode(text))
