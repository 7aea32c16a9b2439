"""Builds the TLS context of a Kafka connection from librdkafka's settings, for clients and mirrors."""

from __future__ import annotations

import os
import ssl
import tempfile
from collections.abc import Mapping

from moldau.security.errors import LoginFailed
from moldau.security.tls.trust import SYSTEM_CAS, client_context


def load_context(settings: Mapping[str, str]) -> ssl.SSLContext:
    """Build a client TLS context from librdkafka's `ssl.*` settings."""
    if settings.get("ssl.keystore.location"):
        raise LoginFailed("this command reads keys from PEM files only: ssl.certificate.location and ssl.key.location")
    where = settings.get("ssl.ca.location", "")
    file, folder = (None, where) if os.path.isdir(where) else (where, None)
    named = bool(where) and where != SYSTEM_CAS
    context = client_context(file if named else None, folder if named else None, settings.get("ssl.ca.pem") or None)
    if settings.get("ssl.endpoint.identification.algorithm", "https").lower() == "none":
        context.check_hostname = False
    if settings.get("enable.ssl.certificate.verification", "true").lower() == "false":
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    password = settings.get("ssl.key.password")
    if settings.get("ssl.certificate.location"):
        context.load_cert_chain(settings["ssl.certificate.location"], settings.get("ssl.key.location"), password)
    elif settings.get("ssl.certificate.pem"):
        # Without a password, OpenSSL would ask for one on the terminal.
        _load_pem(context, f"{settings.get('ssl.key.pem', '')}\n{settings['ssl.certificate.pem']}\n", password or "")
    return context


def _load_pem(context: ssl.SSLContext, text: str, password: str) -> None:
    """Load a key and its certificates from PEM text. The ssl module needs a file, which stays in memory on Linux."""
    memfd_create = getattr(os, "memfd_create", None) if os.path.isdir("/proc/self/fd") else None
    with open(memfd_create("key"), "wb") if memfd_create else tempfile.NamedTemporaryFile() as file:
        file.write(text.encode())
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}" if memfd_create else file.name, password=password)
