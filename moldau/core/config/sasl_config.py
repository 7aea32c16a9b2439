"""SASL settings, under Kafka's names, and the per-listener overrides of SASL and TLS settings.

A setting can be overridden for one listener (`listener.name.inside.sasl.enabled.mechanisms`). Some can also be
overridden for one mechanism of a listener (`listener.name.inside.plain.sasl.jaas.config`). The most specific value
wins.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import KIB, READ_ONLY, Option, int32_option, option, table
from moldau.core.config import oauth_config
from moldau.core.config.oauth_config import OAuthListenerSettings
from moldau.core.config.tls_config import LISTENER_PREFIX, TlsConfig
from moldau.security.sasl.jaas import plain_users
from moldau.security.sasl.oauthbearer import MECHANISM as OAUTHBEARER
from moldau.security.sasl.scram import ScramMechanism

PLAIN = "PLAIN"
SCRAM = {mechanism.sasl_name: mechanism for mechanism in ScramMechanism}
MECHANISMS = (PLAIN, *SCRAM, OAUTHBEARER)
JAAS = "sasl.jaas.config"
REAUTH = "connections.max.reauth.ms"
END_WITH_CREDENTIAL = "moldau.sasl.sessions.end.with.credential"
FAILURE_LIMIT = "moldau.sasl.max.failures.per.ip"
_BROKER_WIDE_KEYS = ("connection.failed.authentication.delay.ms", FAILURE_LIMIT, END_WITH_CREDENTIAL)
ENABLED = "sasl.enabled.mechanisms"
# Suffixes of Kafka's settings of type PASSWORD.
_SECRET_SUFFIXES = (
    JAAS,
    ".password",
    ".passphrase",
    ".keystore.key",
    ".certificate.chain",
    ".truststore.certificates",
    ".secret",
    ".secret.key",
    ".master.key",
    ".secret.access.key",
    ".remote.storage.keys",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SaslConfig:
    """Defaults for all SASL listeners."""

    mechanisms: tuple[str, ...] = option(
        ENABLED,
        ("GSSAPI",),
        doc=f"The enabled SASL mechanisms: {', '.join(MECHANISMS)}. GSSAPI (Kerberos) is not supported.",
    )
    token_bytes_max: int = int32_option(
        "sasl.server.max.receive.size",
        512 * KIB,
        at_least=1,
        doc="The maximum size of a SASL message in bytes.",
    )
    failure_delay_ms: int = int32_option(
        "connection.failed.authentication.delay.ms",
        100,
        at_least=0,
        doc="The delay of the response to a failed login, which slows down password guessing.",
    )
    reauth_max_ms: int = option(
        REAUTH,
        0,
        at_least=0,
        doc="The maximum duration of a SASL session. Then the client must re-authenticate; 0: no limit.",
    )
    failures_per_ip_max: int = int32_option(
        FAILURE_LIMIT,
        0,
        at_least=0,
        doc="The maximum number of failed logins per address and minute. Further logins are rejected without a "
        "check; 0: no limit.",
    )
    end_with_credential: bool = option(
        END_WITH_CREDENTIAL,
        False,
        doc="Whether the broker closes the connections that logged in with a SCRAM password when that password is "
        "changed or removed, and those of a delegation token when it is removed.",
    )


@dataclass(frozen=True, slots=True)
class SaslSettings:
    """The effective settings of one SASL listener. `plain_users` holds passwords and must never be shown."""

    mechanisms: tuple[str, ...]
    plain_users: Mapping[str, str]
    reauth_max_ms: Mapping[str, int]
    token_bytes_max: int
    failure_delay_ms: int
    bearer: OAuthListenerSettings | None = None  # None unless OAUTHBEARER is enabled

    def __repr__(self) -> str:
        return f"SaslSettings(mechanisms={self.mechanisms})"


def listener_options(keys: Iterable[str]) -> dict[str, Option]:
    """Return the definition of each key that is a supported per-listener TLS or SASL setting."""
    options: dict[str, Option] = {}
    rows = {**table(SaslConfig), **table(TlsConfig)}
    bearer_rows = table(oauth_config.OAuthConfig)
    for key in keys:
        if not key.startswith(LISTENER_PREFIX):
            continue
        _, _, rest = key.removeprefix(LISTENER_PREFIX).partition(".")
        mechanism, _, plain = rest.partition(".")
        if rest in rows and rest not in _BROKER_WIDE_KEYS:
            options[key] = rows[rest]
        elif plain in bearer_rows and mechanism.upper() == OAUTHBEARER:
            options[key] = bearer_rows[plain]
        elif rest in bearer_rows:
            options[key] = bearer_rows[rest]
        elif mechanism.upper() in MECHANISMS and plain == REAUTH:
            options[key] = rows[REAUTH]
        elif plain == JAAS and mechanism.upper() in MECHANISMS:
            options[key] = Option(key, "", str, "", f"A login module for {mechanism.upper()}.", secret=True)
    return options


def described_listener_options(keys: Iterable[str]) -> dict[str, Option]:
    """Return the per-listener options as DescribeConfigs lists them. A node that joins the cluster copies them."""
    return {
        key: replace(row, key=key, update=READ_ONLY, secret=row.secret or is_secret(key))
        for key, row in listener_options(keys).items()
    }


def is_secret(key: str) -> bool:
    """Return whether a setting's value must never be shown."""
    return key.endswith(_SECRET_SUFFIXES)


def sasl_settings(given: Mapping[str, str], listener: str) -> SaslSettings:
    """Return the effective settings of a SASL listener. Raise ConfigError if they are invalid."""
    name = listener.lower()

    def value(key: str, mechanism: str = "") -> str | None:
        places = [f"{LISTENER_PREFIX}{name}.{mechanism.lower()}.{key}"] if mechanism else []
        return next(
            (given[place] for place in (*places, f"{LISTENER_PREFIX}{name}.{key}", key) if place in given), None
        )

    rows = table(SaslConfig)

    def parsed(key: str, mechanism: str = "") -> object:
        text = value(key, mechanism)
        return rows[key].default if text is None else rows[key].parse(text)

    mechanisms = parsed(ENABLED)
    assert isinstance(mechanisms, tuple)
    unsupported = [mechanism for mechanism in mechanisms if mechanism not in MECHANISMS]
    if unsupported or not mechanisms:
        kerberos = "; Kerberos (GSSAPI, the default of Kafka) is not supported" if "GSSAPI" in unsupported else ""
        raise ConfigError(
            f"listener {listener} has {ENABLED}={','.join(mechanisms)}: this release supports {', '.join(MECHANISMS)}"
            + kerberos
        )
    users: dict[str, str] = {}
    if PLAIN in mechanisms:
        key = f"{LISTENER_PREFIX}{name}.plain.{JAAS}"
        if key not in given:
            raise ConfigError(f"listener {listener} has PLAIN in {ENABLED}, but {key} is not set")
        try:
            users = plain_users(given[key])
        except ConfigError as error:
            raise ConfigError(f"{key}: {error}") from None
    bearer = None
    if OAUTHBEARER in mechanisms:
        jaas = given.get(f"{LISTENER_PREFIX}{name}.{OAUTHBEARER.lower()}.{JAAS}")
        bearer = oauth_config.oauth_listener_settings(lambda key: value(key, OAUTHBEARER), jaas, listener)
    return SaslSettings(
        mechanisms,
        users,
        reauth_max_ms={mechanism: int(str(parsed(REAUTH, mechanism))) for mechanism in mechanisms},
        token_bytes_max=int(str(parsed("sasl.server.max.receive.size"))),
        failure_delay_ms=int(str(parsed("connection.failed.authentication.delay.ms"))),
        bearer=bearer,
    )
