"""Builds SSL contexts from PEM files or inline PEM text.

The files are read once and in full, so that an old key is never mixed with a new certificate during rotation.
"""

from __future__ import annotations

import os
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from moldau.core.base.errors import ConfigError
from moldau.core.config.tls_config import TlsSettings
from moldau.security.tls.trust import client_context
from moldau.security.tls.x509 import pem_lines

_BEGIN = "-----BEGIN "
_KEY, _CERTIFICATE = "tls.key", "tls.crt"  # the files of a Kubernetes TLS secret, as cert-manager creates them
_MODES = {"none": ssl.CERT_NONE, "requested": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}
SUITES_OF_1_3 = ("TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256")
_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}


def is_inline_pem(place: str) -> bool:
    """Return whether a setting holds PEM text instead of a path."""
    return _BEGIN in place


def files_of(place: str) -> list[Path]:
    """Return the files for a key store or trust store setting."""
    if not place or is_inline_pem(place):
        return []
    path = Path(place)
    return [path / _KEY, path / _CERTIFICATE] if path.is_dir() else [path]


def read(place: str) -> bytes:
    """Return a setting's PEM text, which is inline or at a path. Raise ConfigError if it is unreadable."""
    if not place or is_inline_pem(place):
        return pem_lines(place).encode()
    try:
        path = Path(place)
        if path.is_dir():
            # Kubernetes swaps a mounted secret atomically through a symlink: resolve it once for both files.
            resolved = (path / _KEY).resolve(strict=True).parent
            return (resolved / _KEY).read_bytes() + b"\n" + (resolved / _CERTIFICATE).read_bytes()
        return path.read_bytes()
    except OSError as error:
        raise ConfigError(f"{place}: {error.strerror}") from None


def make_context(settings: TlsSettings, own: bytes, trusted: bytes) -> ssl.SSLContext:
    """Build a listener's SSL context from its PEM key and certificate (`own`) and its trusted CAs.

    Raise ConfigError if they are unusable. The message never contains a key.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _restrict_protocols(context, settings)
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    # As in Java, every certificate in the trust store is trusted, including intermediate ones.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        with _as_file(own) as path:
            context.load_cert_chain(path, password=lambda: settings.key_password)
    except (OSError, ValueError) as error:
        why = _likely_key_problem(own) or _reason(error)
        raise ConfigError(f"the key and certificate cannot be used: {why}") from None
    if settings.client_auth != "none":
        if not trusted:
            raise ConfigError("ssl.client.auth asks for client certificates, but ssl.truststore.location is not set")
        try:
            # Python rejects non-ASCII characters, which occur in comments between certificates.
            context.load_verify_locations(cadata=trusted.decode("ascii", "ignore"))
        except (OSError, ValueError) as error:
            raise ConfigError(f"the trusted certificates cannot be used: {_reason(error)}") from None
        context.verify_mode = _MODES[settings.client_auth]
    return context


def make_client_context(settings: TlsSettings) -> ssl.SSLContext:
    """Build the SSL context for connecting to another node.

    Raise ConfigError if the key or certificates are unusable. The message never contains a key.
    """
    own = read(settings.own)
    trusted = read(settings.trusted)
    try:
        context = client_context(ca_text=trusted.decode("ascii", "ignore") or None)
        if own:
            with _as_file(own) as path:
                context.load_cert_chain(path, password=lambda: settings.key_password)
    except (OSError, ValueError) as error:
        why = (own and _likely_key_problem(own)) or _reason(error)
        raise ConfigError(f"the key or the trusted certificates cannot be used: {why}") from None
    _restrict_protocols(context, settings)
    context.check_hostname = settings.checks_names
    return context


def _restrict_protocols(context: ssl.SSLContext, settings: TlsSettings) -> None:
    """Enable only the configured TLS versions and cipher suites.

    Raise ConfigError if a suite is unknown or no TLS version is left. Python cannot select among the three TLS 1.3
    suites, so naming any of them enables all three. All are safe.
    """
    context.minimum_version = _VERSIONS[min(settings.versions)]
    context.maximum_version = _VERSIONS[max(settings.versions)]
    if not (names := settings.cipher_suites):
        return
    older = [openssl_name(name) for name in names if name not in SUITES_OF_1_3]
    if len(older) == len(names):
        context.maximum_version = min(context.maximum_version, ssl.TLSVersion.TLSv1_2)
    if not older:
        context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_3)
    if context.minimum_version > context.maximum_version:
        raise ConfigError("ssl.cipher.suites has no suite for the versions in ssl.enabled.protocols")
    for name in older:
        try:
            context.set_ciphers(name)
        except ssl.SSLError:
            raise ConfigError(f"ssl.cipher.suites: {name} is not supported") from None
    if older:
        context.set_ciphers(":".join(older))


def openssl_name(name: str) -> str:
    """Convert an IANA cipher suite name to OpenSSL's name, such as ECDHE-RSA-AES128-GCM-SHA256."""
    name = name.removeprefix("TLS_").replace("WITH_", "").removeprefix("RSA_").replace("AES_", "AES")
    if "CHACHA20" in name:
        name = name.removesuffix("_SHA256")
    return name.replace("CBC_", "").replace("_", "-")


@contextmanager
def _as_file(text: bytes) -> Iterator[str]:
    """Provide `text` as a file, because OpenSSL reads keys only from files.

    The file is in memory if possible. Otherwise it is a temporary file that only this user can read.
    """
    if hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):
        descriptor = os.memfd_create("pem")
        try:
            os.write(descriptor, text)
            yield f"/proc/self/fd/{descriptor}"
        finally:
            os.close(descriptor)
    else:
        with tempfile.NamedTemporaryFile() as file:
            file.write(text)
            file.flush()
            yield file.name


def _likely_key_problem(own: bytes) -> str:
    """Return the likely reason why a key and certificate cannot be loaded, or "" if none is evident."""
    if b"PRIVATE KEY-----" not in own:
        return "there is no private key in PEM form"
    if b"BEGIN CERTIFICATE-----" not in own:
        return "there is no certificate in PEM form"
    return "the key is encrypted, and ssl.key.password does not decrypt it" if b"ENCRYPTED" in own else ""


def _reason(error: Exception) -> str:
    reason = getattr(error, "reason", None) or str(error)
    return str(reason).lower().replace("_", " ")
