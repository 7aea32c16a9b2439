"""Defines the TLS settings under Kafka's names, and resolves their effective values for a listener.

This module opens no files. Keys and certificates must be PEM. A JKS or PKCS12 store is rejected with an error that
shows the command to convert it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import PER_BROKER, Option, option, parse, table
from moldau.security.tls.principal_mapping import SslPrincipalMapper

LISTENER_PREFIX = "listener.name."
PEM = "PEM"
_PEM_FILES = (".pem", ".crt", ".cer", ".key")  # suffixes that indicate PEM rather than a Java key store
CLIENT_AUTH = "ssl.client.auth"
VERSIONS = ("TLSv1.2", "TLSv1.3")
DYNAMIC_TLS_KEYS = frozenset(
    {
        "ssl.keystore.type",
        "ssl.keystore.location",
        "ssl.truststore.type",
        "ssl.truststore.location",
        "ssl.truststore.certificates",
        "ssl.enabled.protocols",
        "ssl.protocol",
        "ssl.cipher.suites",
        CLIENT_AUTH,
    }
)


def _rules_problem(text: str) -> str | None:
    try:
        SslPrincipalMapper(text)
    except ValueError as error:
        return str(error)
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsConfig:
    """Defaults for all TLS listeners."""

    keystore_type: str = option(
        "ssl.keystore.type", "JKS", doc="The format of the broker's key and certificate. Only PEM is supported."
    )
    keystore_location: str = option(
        "ssl.keystore.location",
        "",
        nullable=True,
        doc="A PEM file with the broker's private key and certificate chain, or a directory with tls.key and tls.crt.",
    )
    keystore_password: str = option(
        "ssl.keystore.password", "", nullable=True, secret=True, doc="The password of a key store. PEM files have none."
    )
    keystore_chain: str = option(
        "ssl.keystore.certificate.chain",
        "",
        nullable=True,
        secret=True,
        doc="The broker's certificate chain as PEM text, instead of a file.",
    )
    keystore_key: str = option(
        "ssl.keystore.key", "", nullable=True, secret=True, doc="The broker's private key as PEM text."
    )
    key_password: str = option(
        "ssl.key.password", "", nullable=True, secret=True, doc="The password of an encrypted private key."
    )
    truststore_type: str = option(
        "ssl.truststore.type", "JKS", doc="The format of the trusted certificates. Only PEM is supported."
    )
    truststore_location: str = option(
        "ssl.truststore.location",
        "",
        nullable=True,
        doc="A PEM file with the certificate authorities that are trusted for client certificates.",
    )
    truststore_password: str = option(
        "ssl.truststore.password",
        "",
        nullable=True,
        secret=True,
        doc="The password of a trust store. PEM files have none.",
    )
    truststore_certificates: str = option(
        "ssl.truststore.certificates",
        "",
        nullable=True,
        secret=True,
        doc="The trusted certificate authorities as PEM text, instead of a file.",
    )
    enabled_protocols: tuple[str, ...] = option(
        "ssl.enabled.protocols", VERSIONS, choices=VERSIONS, doc="The enabled TLS versions."
    )
    protocol: str = option(
        "ssl.protocol",
        "TLSv1.3",
        choices=("TLS", *VERSIONS),
        doc="The newest TLS version. ssl.enabled.protocols selects the versions.",
    )
    cipher_suites: tuple[str, ...] = option(
        "ssl.cipher.suites", (), doc="The enabled cipher suites, by their IANA names. If empty, all safe ones."
    )
    endpoint_identification: str = option(
        "ssl.endpoint.identification.algorithm",
        "https",
        choices=("https", "HTTPS", ""),
        doc="https: the certificate of another node must contain the name of its host. If empty, this is not checked.",
    )
    client_auth: str = option(
        CLIENT_AUTH,
        "none",
        choices=("none", "requested", "required"),
        doc="Whether clients need a certificate. For a SASL_SSL listener, set this with the listener's prefix.",
    )
    principal_rules: str = option(
        "ssl.principal.mapping.rules",
        "DEFAULT",
        check=_rules_problem,
        doc="Rules that map the distinguished name of a client certificate to a user name.",
    )
    tenant_rules: str = option(
        "moldau.ssl.tenant.mapping.rules",
        "",
        nullable=True,
        check=_rules_problem,
        doc="Rules like ssl.principal.mapping.rules that map a client certificate to its tenant. A certificate that "
        "matches none has no tenant.",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsLimits:
    """Handshake limits and the reload interval, shared by all listeners."""

    handshake_timeout_ms: int = option(
        "moldau.tls.handshake.timeout.ms", 10_000, at_least=1, doc="The maximum duration of a TLS handshake."
    )
    handshakes_max: int = option(
        "moldau.tls.handshakes.max",
        1000,
        at_least=1,
        doc="The maximum number of concurrent TLS handshakes. At the limit, a new handshake aborts the oldest.",
    )
    look_interval_ms: int = option(
        "moldau.tls.look.interval.ms",
        10_000,
        at_least=100,
        doc="How often the broker looks for changed key and certificate files and loads them.",
    )


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """The effective TLS settings of one listener.

    `own` (the key and certificate) and `trusted` (the CAs) are paths or PEM text, and must never be shown. `identifies`
    means that the principal comes from the certificate instead of SASL. `checks_names` enables host name verification
    when connecting to this listener on another node.
    """

    own: str
    trusted: str
    key_password: str
    versions: tuple[str, ...]
    cipher_suites: tuple[str, ...]
    client_auth: str
    principal_rules: str
    identifies: bool
    checks_names: bool = True
    tenant_rules: str = ""

    def __repr__(self) -> str:
        return f"TlsSettings(versions={self.versions}, client_auth={self.client_auth})"


def dynamic_tls_options(listeners: Iterable[str]) -> dict[str, Option]:
    """Return the TLS options that can change at runtime, each with a listener prefix.

    Private keys and passwords are excluded, because the metadata log stores values unencrypted.
    """
    rows = [row for row in table(TlsConfig).values() if row.key in DYNAMIC_TLS_KEYS]
    prefixed = {f"{LISTENER_PREFIX}{name.lower()}.{row.key}": row for name in listeners for row in rows}
    return {key: replace(row, key=key, update=PER_BROKER, internal=True) for key, row in prefixed.items()}


def client_tls_settings(given: Mapping[str, str], listener: str) -> TlsSettings:
    """Return the TLS settings for connecting to this listener on another node.

    A client key is optional. Raise ConfigError if the settings are invalid.
    """
    return _settings(given, listener, sasl=True)


def tls_settings(given: Mapping[str, str], listener: str, *, sasl: bool) -> TlsSettings:
    """Return the effective settings of a TLS listener. Raise ConfigError if they are invalid."""
    settings = _settings(given, listener, sasl=sasl)
    if not settings.own:
        raise ConfigError(
            f"listener {listener} uses TLS, but has no certificate: set ssl.keystore.type=PEM and "
            "ssl.keystore.location to a PEM file with its key and certificate"
        )
    return settings


def _settings(given: Mapping[str, str], listener: str, *, sasl: bool) -> TlsSettings:
    """Merge the general and per-listener TLS settings, and check that they fit together."""
    own_prefix = f"{LISTENER_PREFIX}{listener.lower()}."
    texts = {key: given[key] for key in table(TlsConfig) if key in given}
    if sasl:
        # As in Kafka, a SASL listener ignores ssl.client.auth unless it has the listener prefix.
        texts.pop(CLIENT_AUTH, None)
    texts.update({key: given[own_prefix + key] for key in table(TlsConfig) if own_prefix + key in given})
    config = parse(TlsConfig, texts)
    own = _store(listener, "keystore", config.keystore_type, config.keystore_location, config.keystore_password)
    if config.keystore_key or config.keystore_chain:
        if own or not (config.keystore_key and config.keystore_chain):
            raise ConfigError(
                f"listener {listener}: ssl.keystore.key and ssl.keystore.certificate.chain must be set together, and "
                "without ssl.keystore.location"
            )
        own = f"{config.keystore_key.strip()}\n{config.keystore_chain.strip()}\n"
    trusted = _store(
        listener, "truststore", config.truststore_type, config.truststore_location, config.truststore_password
    )
    if config.truststore_certificates:
        if trusted:
            raise ConfigError(
                f"listener {listener}: ssl.truststore.certificates and ssl.truststore.location exclude each other"
            )
        trusted = config.truststore_certificates
    versions = tuple(
        version for version in config.enabled_protocols if config.protocol != VERSIONS[0] or version == VERSIONS[0]
    )
    if not versions:
        raise ConfigError(f"listener {listener}: ssl.protocol and ssl.enabled.protocols have no TLS version in common")
    return TlsSettings(
        own,
        trusted,
        config.key_password,
        versions,
        config.cipher_suites,
        config.client_auth,
        config.principal_rules,
        identifies=not sasl,
        checks_names=config.endpoint_identification.lower() == "https",
        tenant_rules=config.tenant_rules,
    )


def _store(listener: str, kind: str, form: str, location: str, password: str) -> str:
    """Return the path of a PEM key store or trust store, or "" if none is set.

    For a Java store, raise ConfigError with the command that converts it.
    """
    if not location:
        return ""
    if form.upper() != PEM:
        # JKS is the default type, so the user has probably forgotten to set the type.
        if form == "JKS" and location.lower().endswith(_PEM_FILES):
            raise ConfigError(f"listener {listener}: {location} looks like PEM: set ssl.{kind}.type=PEM")
        raise ConfigError(
            f"listener {listener}: ssl.{kind}.type is {form}, but this broker reads only PEM. Convert the file: "
            f"{_conversion(kind, form, location)} . Then set ssl.{kind}.type=PEM and ssl.{kind}.location={location}.pem"
        )
    if password:
        raise ConfigError(f"listener {listener}: ssl.{kind}.password cannot be given for PEM; use ssl.key.password")
    return location


def _conversion(kind: str, form: str, location: str) -> str:
    """Return the shell command that converts a Java key store or trust store to PEM."""
    if kind == "truststore":
        return f"keytool -list -rfc -keystore {location} > {location}.pem"
    if form == "PKCS12":
        return f"openssl pkcs12 -in {location} -nodes -out {location}.pem"
    return (
        f"keytool -importkeystore -srckeystore {location} -destkeystore {location}.p12 -deststoretype "
        f"PKCS12 && openssl pkcs12 -in {location}.p12 -nodes -out {location}.pem"
    )
