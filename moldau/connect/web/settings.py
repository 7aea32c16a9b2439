"""The settings for headers and TLS that the HTTP, OTLP and Elasticsearch sinks share.

The `ssl.` settings may also have Confluent's prefix: `https.`, or `elastic.https.` for Elasticsearch.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from typing import ClassVar

from moldau.connect.connector import Connector
from moldau.connect.settings import BadSettings, Secret, Setting
from moldau.connect.web.stores import load_key, trusted_certificates
from moldau.security.tls.reloading import ReloadingContext
from moldau.security.tls.trust import client_context

_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_OWN_HEADERS = ("content-length", "transfer-encoding", "content-encoding")
_STORE_TYPES = ["PEM", "PKCS12", "JKS"]
_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}


def secret_text(secret: Secret | None) -> str:
    return "" if secret is None else secret.value


def header_value(setting: str, value: str) -> str:
    """Return the value if it is valid in an HTTP header. Otherwise raise BadSettings, without showing it."""
    if not (value.isascii() and value.isprintable()):
        raise BadSettings({setting: "a header may contain only printable ASCII characters"})
    return value


class ConnectionSettings(Connector):
    """Settings of the connection to the target."""

    tls_prefix: ClassVar[str] = "https."  # the prefix that Confluent's connector puts before `ssl.` settings
    # Maps the prefix of each unsupported setting to advice on what to do instead.
    unsupported: ClassVar[Mapping[str, str]] = {}

    header_text = Setting(
        "headers",
        Secret,
        None,
        doc="Headers of each request, as NAME:VALUE|NAME:VALUE. They are hidden like a password.",
    )
    header_separator = Setting("header.separator", str, "|", doc="What separates the headers.")
    truststore = Setting("ssl.truststore.location", str, None, doc="The CAs to trust instead of the system's.")
    truststore_password = Setting("ssl.truststore.password", Secret, None, doc="The password of a PKCS12 trust store.")
    truststore_type = Setting(
        "ssl.truststore.type", str, None, allowed=_STORE_TYPES, doc="No effect: the file's content decides."
    )
    keystore = Setting("ssl.keystore.location", str, None, doc="The client's key and certificate chain.")
    keystore_password = Setting("ssl.keystore.password", Secret, None, doc="The password of the key store.")
    keystore_type = Setting(
        "ssl.keystore.type", str, None, allowed=_STORE_TYPES, doc="No effect: the file's content decides."
    )
    key_password = Setting(
        "ssl.key.password", Secret, None, doc="The key's password, if it differs from the key store's password."
    )
    identification = Setting(
        "ssl.endpoint.identification.algorithm",
        str,
        "https",
        allowed=["https", ""],
        doc="An empty value turns off the check of the host name against the certificate.",
    )
    protocol = Setting(
        "ssl.protocol", str, "TLSv1.3", allowed=["TLS", *_VERSIONS], doc="The highest version of TLS to use."
    )
    protocols = Setting(
        "ssl.enabled.protocols", list[str], list(_VERSIONS), allowed=list(_VERSIONS), doc="The versions of TLS to use."
    )

    def __init__(self, name: str, settings: Mapping[str, str]) -> None:
        """Parse the settings, accepting Confluent's prefix for TLS. Raise BadSettings with all problems at once."""
        problems = {
            key: f"Moldau does not support it; {instead}"
            for key, value in settings.items()
            for start, instead in self.unsupported.items()
            if key.startswith(start) and value.strip()
        }
        spellings = {  # maps each declared name to the name that the user wrote
            key.removeprefix(self.tls_prefix) if key.startswith(f"{self.tls_prefix}ssl.") else key: key
            for key in settings
            if not key.startswith(tuple(self.unsupported))
        }
        try:
            super().__init__(name, {ours: settings[theirs] for ours, theirs in spellings.items()})
            self.headers()
        except BadSettings as error:
            problems |= {spellings.get(key, key): why for key, why in error.problems.items()}
        if problems:
            raise BadSettings(problems)

    def headers(self) -> dict[str, str]:
        """Parse the setting `headers` into a dict. Raise BadSettings if a header is invalid."""
        if not self.header_separator:
            raise BadSettings({"header.separator": "it is empty"})
        headers = {}
        for number, header in enumerate(secret_text(self.header_text).split(self.header_separator), 1):
            name, colon, value = (part.strip() for part in header.partition(":"))
            if not header.strip():
                continue
            if not colon or not _HEADER_NAME.fullmatch(name):
                raise BadSettings({"headers": f"header {number} is not NAME:VALUE"})
            if name.lower() in _OWN_HEADERS:
                raise BadSettings({"headers": f"the sink sets {name} itself; remove it"})
            headers[name] = header_value("headers", value)
        return headers

    def tls_context(self) -> ssl.SSLContext:
        """Return a TLS context that reloads the trust and key stores when they change, or raise BadSettings."""
        return ReloadingContext(filter(None, (self.truststore, self.keystore)), self._read_stores)

    def _read_stores(self) -> ssl.SSLContext:
        """Build a TLS context from the trust and key stores. Raise BadSettings if one cannot be read."""
        setting = "ssl.truststore.location"
        path = self.truststore
        try:
            trusted = trusted_certificates(path, secret_text(self.truststore_password)) if path else None
            context = client_context(ca_text=trusted)
            setting = "ssl.keystore.location"
            path = self.keystore
            if path:
                load_key(context, path, secret_text(self.keystore_password), secret_text(self.key_password))
        except ssl.SSLError:
            raise BadSettings({setting: f"{path} lacks a certificate or key, or the password is wrong"}) from None
        except (OSError, ValueError) as error:
            raise BadSettings({setting: f"{path}: {getattr(error, 'strerror', None) or error}"}) from None
        context.check_hostname = bool(self.identification)
        versions = [_VERSIONS[name] for name in self.protocols or _VERSIONS]
        context.minimum_version = min(versions)
        context.maximum_version = min(max(versions), _VERSIONS.get(self.protocol, max(versions)))
        return context
