"""Reads the trust stores and key stores that connector files name: PEM, PKCS12 or JKS, recognized by their content."""

from __future__ import annotations

import hashlib
import io
import secrets
import ssl
import struct
import tempfile
from pathlib import Path
from typing import NamedTuple

from moldau.core.base.extras import install_command

_JKS = b"\xfe\xed\xfe\xed"
_JKS_KEY_ENTRY = 1
_SHA1_BYTES = 20
_PEM = b"-----BEGIN "


class _Store(NamedTuple):
    """In DER. With a key, the certificates are its chain."""

    key: bytes | None
    certificates: list[bytes]


def trusted_certificates(path: str, password: str) -> str:
    """The certificates of a store as PEM. Raises OSError, ValueError."""
    content = Path(path).read_bytes()
    if _PEM in content:
        return content.decode(errors="ignore")
    store = _jks(content, None) if content.startswith(_JKS) else _pkcs12(content, password)
    if not store.certificates:
        raise ValueError("it has no certificate")
    return "".join(map(ssl.DER_cert_to_PEM_cert, store.certificates))


def load_key(context: ssl.SSLContext, path: str, password: str, key_password: str) -> None:
    """Make the key of a store the client's. Raises OSError, ValueError."""
    content = Path(path).read_bytes()
    if _PEM in content:
        context.load_cert_chain(path, password=key_password or password)
        return
    store = _jks(content, key_password or password) if content.startswith(_JKS) else _pkcs12(content, password)
    if store.key is None:
        raise ValueError("it has no private key")
    _require_cryptography()
    from cryptography.hazmat.primitives import serialization

    # OpenSSL reads a key only from a file, so it is written encrypted with a password that stays in memory.
    once = secrets.token_hex().encode()
    key = serialization.load_der_private_key(store.key, None).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(once)
    )
    with tempfile.NamedTemporaryFile() as file:
        file.write(key + "".join(map(ssl.DER_cert_to_PEM_cert, store.certificates)).encode())
        file.flush()
        context.load_cert_chain(file.name, password=once)


def _require_cryptography() -> None:
    try:
        import cryptography  # noqa: F401
    except ImportError:
        raise ValueError(f"use a PEM file, or install the extra `security`: {install_command('security')}") from None


def _pkcs12(content: bytes, password: str) -> _Store:
    _require_cryptography()
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, pkcs12

    try:
        key, own, others = pkcs12.load_key_and_certificates(content, password.encode() or None)
    except ValueError:
        raise ValueError("the password is wrong, or it is not a PEM, PKCS12 or JKS file") from None
    return _Store(
        key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()) if key else None,
        [each.public_bytes(Encoding.DER) for each in (own, *others) if each is not None],
    )


def _jks(content: bytes, key_password: str | None) -> _Store:
    """With a password, the first key and its chain; without, all certificates.

    header: magic, version, entries    entry: tag, alias, time, then a key with its chain or one certificate
    """
    file = io.BytesIO(content)

    def number(form: str) -> int:
        return int(struct.unpack(form, file.read(struct.calcsize(form)))[0])

    def certificate() -> bytes:
        file.read(number(">H"))  # its type
        return file.read(number(">I"))

    found: list[bytes] = []
    try:
        file.seek(8)
        for _ in range(number(">I")):
            tag = number(">I")
            file.read(number(">H") + 8)
            if tag != _JKS_KEY_ENTRY:
                found.append(certificate())
                continue
            key = file.read(number(">I"))
            chain = [certificate() for _ in range(number(">I"))]
            if key_password is not None:
                return _Store(_jks_key(key, key_password), chain)
            found += chain[:1]
    except (struct.error, IndexError):
        raise ValueError("the JKS file is truncated") from None
    return _Store(None, found)


def _jks_key(info: bytes, password: str) -> bytes:
    """`info` is SEQUENCE {algorithm, OCTET STRING}: a salt, the key XOR a chain of SHA-1 digests, and a checksum."""

    def span(at: int) -> tuple[int, int]:
        extra = info[at + 1] & 0x7F if info[at + 1] & 0x80 else 0
        start = at + 2 + extra
        return start, start + (int.from_bytes(info[at + 2 : start]) if extra else info[at + 1])

    start, end = span(span(span(0)[0])[1])
    digest, hidden = info[start : start + _SHA1_BYTES], info[start + _SHA1_BYTES : end - _SHA1_BYTES]
    secret, stream = password.encode("utf-16-be"), b""
    while len(stream) < len(hidden):
        digest = hashlib.sha1(secret + digest, usedforsecurity=False).digest()
        stream += digest
    key = bytes(one ^ other for one, other in zip(hidden, stream, strict=False))
    if hashlib.sha1(secret + key, usedforsecurity=False).digest() != info[end - _SHA1_BYTES : end]:
        raise ValueError("the key's password is wrong")
    return key
