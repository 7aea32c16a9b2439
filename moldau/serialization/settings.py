"""Parses the settings of Confluent's serializers, and creates registry clients from them.

A setting is rejected if it is unknown or unsupported, or if it has no effect because of another setting.

The Kafka client's SASL login is a secret, so it is sent to the registry in only two cases:

- The address comes from `MOLDAU_REGISTRY`, and uses HTTPS or is a loopback address.
- The credentials source is `SASL_INHERIT` or `SASL_OAUTHBEARER_INHERIT`. Any address then gets the login.

A registry and its token endpoint are verified with the same CAs: the system's, `https.ca.*` of the Kafka client, and
`schema.registry.ssl.ca.location` or else the Kafka client's `ssl.ca.*`.
"""

from __future__ import annotations

import dataclasses
import difflib
import os
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

from moldau.client.net.credentials import checked_token, takes_login
from moldau.client.net.http_client import current_cas, parse_base_url, service_cas
from moldau.client.net.tls_files import CA_SETTINGS, tls_files
from moldau.client.net.token_tenant import with_tenant_of
from moldau.core.base import options
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import INT_MAX, option
from moldau.core.net import access_token
from moldau.security.tls.reloading import ReloadingContext
from moldau.security.tls.trust import https_cas, https_context
from moldau.serialization.registry_client import RegistryClient

REGISTRY_VARIABLE: Final = "MOLDAU_REGISTRY"
TOPIC = "TopicNameStrategy"
RECORD = "RecordNameStrategy"
TOPIC_RECORD = "TopicRecordNameStrategy"

_OWN_PREFIX: Final = "schema.registry."  # Confluent's clients accept their settings with or without this prefix
_SSL: Final = "schema.registry.ssl."
_CA: Final = f"{_SSL}ca.location"
_STRATEGY_PACKAGE: Final = "io.confluent.kafka.serializers.subject."
# Prefixes of Confluent's other serializer settings. Recognizing them lets the error say that such a setting is
# unsupported.
_PREFIXES: Final = (
    _OWN_PREFIX,
    "basic.auth.",
    "bearer.auth.",
    "rule.",
    "use.latest.",
    "latest.cache.",
    "specific.avro.",
    "specific.protobuf.",
    "context.name.",
    "reference.subject.",
    "key.schema.id.",
    "value.schema.id.",
)


def _strategy_problem(name: str) -> str | None:
    if name.removeprefix(_STRATEGY_PACKAGE) in (TOPIC, RECORD, TOPIC_RECORD):
        return None
    return f"the strategies are {TOPIC}, {RECORD} and {TOPIC_RECORD}"


@dataclass(frozen=True, slots=True, repr=False)  # no repr, because it would show passwords
class SerializerSettings:
    """The settings for a schema registry and its serializers. Create them with `parse`."""

    urls: tuple[str, ...] = option(
        "schema.registry.url", (), doc="The registry's addresses, tried in order. Default: `MOLDAU_REGISTRY`."
    )
    credentials_source: str = option(
        "basic.auth.credentials.source",
        "URL",
        choices=("URL", "USER_INFO", "SASL_INHERIT"),
        doc="Where the login comes from: the URL, `basic.auth.user.info`, or the Kafka client's SASL settings.",
    )
    user_info: str = option("basic.auth.user.info", "", secret=True, doc="`USER:PASSWORD`. It implies `USER_INFO`.")
    token_source: str = option(
        "bearer.auth.credentials.source",
        "STATIC_TOKEN",
        choices=("STATIC_TOKEN", "OAUTHBEARER", "SASL_OAUTHBEARER_INHERIT"),
        doc="Where a token comes from: `bearer.auth.token`, an OAuth 2.0 issuer, or the Kafka client's settings.",
    )
    token: str = option("bearer.auth.token", "", secret=True, doc="A bearer token, in place of a password.")
    issuer_url: str = option("bearer.auth.issuer.endpoint.url", "", doc="The token endpoint, for `OAUTHBEARER`.")
    client_id: str = option("bearer.auth.client.id", "", doc="The client id at the token endpoint.")
    client_secret: str = option("bearer.auth.client.secret", "", secret=True, doc="The secret of that client.")
    scope: str = option("bearer.auth.scope", "", doc="The scope of the token.")
    ca_file: str = option(
        _CA, "", doc="A PEM file of CAs to trust for the registry and its token endpoint, in addition to the system's."
    )
    certificate_file: str = option(f"{_SSL}certificate.location", "", doc="A PEM file with the client certificate.")
    key_file: str = option(f"{_SSL}key.location", "", doc="The private key, unless it is in the certificate's file.")
    key_password: str = option(f"{_SSL}key.password", "", secret=True, doc="The password of the private key.")
    connect_timeout_ms: int = option(
        "http.connect.timeout.ms", 60_000, at_least=1, at_most=INT_MAX, doc="The longest wait for a connection."
    )
    read_timeout_ms: int = option(
        "http.read.timeout.ms", 60_000, at_least=1, at_most=INT_MAX, doc="The longest wait for a response."
    )
    retry_wait_ms: int = option(
        "retries.wait.ms", 1000, at_least=1, at_most=INT_MAX, doc="The first retry delay. It doubles with each failure."
    )
    retry_wait_max_ms: int = option(
        "retries.max.wait.ms", 20_000, at_least=1, at_most=INT_MAX, doc="The longest delay between requests."
    )
    recheck_ms: int = option(
        "missing.schema.recheck.ms",
        2000,
        at_least=0,
        at_most=INT_MAX,
        doc="The delay before the only retry of an unknown schema. Moldau only.",
    )
    auto_register: bool = option(
        "auto.register.schemas", True, doc="Register the writer's schema. If false, it must be registered already."
    )
    normalize: bool = option("normalize.schemas", False, doc="Normalize schemas when registering or looking them up.")
    use_latest: bool = option(
        "use.latest.version", False, doc="Write with the subject's latest version. Needs `auto.register.schemas=false`."
    )
    schema_id: int = option(
        "use.schema.id",
        -1,
        at_least=-1,
        at_most=INT_MAX,
        doc="Write with the schema of this id. Needs `auto.register.schemas=false`.",
    )
    latest_strict: bool = option(
        "latest.compatibility.strict", True, doc="Require the latest version to be compatible with the writer's schema."
    )
    id_strict: bool = option(
        "id.compatibility.strict", True, doc="Require `use.schema.id` to be compatible with the writer's schema."
    )
    latest_ttl_s: int = option(
        "latest.cache.ttl.sec",
        -1,
        at_least=-1,
        at_most=INT_MAX,
        doc="How long a latest version is cached. With -1, it is cached until the restart.",
    )
    key_strategy: str = option(
        "key.subject.name.strategy",
        TOPIC,
        check=_strategy_problem,
        doc=f"How to name key subjects: `{TOPIC}`, `{RECORD}` or `{TOPIC_RECORD}`, or the full name of the Java class.",
    )
    value_strategy: str = option(
        "value.subject.name.strategy",
        TOPIC,
        check=_strategy_problem,
        doc="How to name value subjects, with the same choices as for keys.",
    )
    cache_size: int = option(
        "max.schemas.per.subject", 1000, at_least=1, at_most=INT_MAX, doc="The number of schemas that are cached."
    )
    validate_json: bool = option(
        "json.fail.invalid.schema", False, doc="Validate every JSON value that is read or written against its schema."
    )
    # These settings are taken from the Kafka client. They always include its CAs, and may include its login.
    inherited: Mapping[str, str] = field(default_factory=dict, hash=False)

    @classmethod
    def parse(
        cls,
        given: Mapping[str, Any],
        client_settings: Mapping[str, Any] | None = None,
        environ: Mapping[str, str] = os.environ,
    ) -> Self:
        """Parse and validate serializer settings. Raise ConfigError if they are invalid or lack a registry address.

        `client_settings` are the Kafka client's settings, with librdkafka's names. The module's docstring says when
        the client's CAs and its login are used for the registry too.
        """
        texts = dict(_renamed(key, _text(value)) for key, value in given.items() if value is not None)
        for key in _STORE_TYPES:
            if texts.pop(key, "PEM").upper() != "PEM":
                raise ConfigError(f"{key}: {_PEM_ONLY}")
        parsed = options.parse(cls, texts)
        changes: dict[str, Any] = {}
        if not parsed.urls:
            changes["urls"] = options.parse_value(environ.get(REGISTRY_VARIABLE, ""), tuple, "LIST")
        # Do not always inherit the login, because it is a secret that may be meant only for the cluster. The CAs are
        # not secret.
        with_login = not parsed.urls or parsed._asks_to_inherit
        client_settings = client_settings or {}
        inherited = {key: _text(value) for key, value in client_settings.items() if with_login or key in CA_SETTINGS}
        changes["inherited"] = with_tenant_of(client_settings, inherited)
        if parsed.user_info and "basic.auth.credentials.source" not in texts:
            changes["credentials_source"] = "USER_INFO"
        parsed = dataclasses.replace(parsed, **changes)
        parsed._check()
        return parsed

    def _check(self) -> None:
        """Raise ConfigError if settings are missing, contradict each other, or would have no effect."""
        if not self.urls:
            raise ConfigError(f"no schema registry: set schema.registry.url, or {REGISTRY_VARIABLE} in the environment")
        for url in self.urls:
            parse_base_url(url, "schema.registry.url")
        if self.credentials_source == "USER_INFO" and ":" not in self.user_info:
            raise ConfigError("basic.auth.user.info must be USER:PASSWORD")
        if self.user_info and self.credentials_source != "USER_INFO":
            raise ConfigError("basic.auth.user.info has no effect unless basic.auth.credentials.source is USER_INFO")
        if sum((bool(self.token), self.token_source != "STATIC_TOKEN", self.credentials_source != "URL")) > 1:
            raise ConfigError("set only one of bearer.auth.token, bearer.auth.credentials.source and basic.auth.*")
        is_oauth = self.token_source == "OAUTHBEARER"
        if is_oauth and not (self.issuer_url and self.client_id):
            raise ConfigError("OAUTHBEARER needs bearer.auth.issuer.endpoint.url and bearer.auth.client.id")
        if not is_oauth and (self.issuer_url or self.client_id or self.client_secret or self.scope):
            raise ConfigError("the settings of a token endpoint need bearer.auth.credentials.source=OAUTHBEARER")
        if (self.key_file or self.key_password) and not self.certificate_file:
            raise ConfigError(f"a private key needs its certificate: set {_SSL}certificate.location")
        if self.auto_register and (self.use_latest or self.schema_id >= 0):
            name = "use.latest.version" if self.use_latest else "use.schema.id"
            raise ConfigError(f"{name} has no effect with auto-registration: set auto.register.schemas=false")
        if self.use_latest and self.schema_id >= 0:
            raise ConfigError("set use.latest.version or use.schema.id, not both")

    def subject(self, topic: str, record_name: str, *, is_key: bool) -> str:
        """Return the subject for a topic's keys or values, by the configured name strategy.

        Raise ConfigError if the strategy needs `record_name` and that is empty.
        """
        part = "key" if is_key else "value"
        strategy = (self.key_strategy if is_key else self.value_strategy).removeprefix(_STRATEGY_PACKAGE)
        if strategy == TOPIC:
            return f"{topic}-{part}"
        if not record_name:
            raise ConfigError(
                f"{part}.subject.name.strategy is {strategy}, so the schema needs a name: "
                "an Avro record, a Protobuf message, or a JSON Schema with a title"
            )
        return record_name if strategy == RECORD else f"{topic}-{record_name}"

    def clients(self) -> list[RegistryClient]:
        """Create a registry client for each URL. The clients connect on first use.

        Raise ConfigError if a certificate cannot be loaded.
        """
        return [
            RegistryClient(
                url,
                **self._credentials(url),
                tls=self._tls() if url.lower().startswith("https:") else None,
                timeout_s=self.read_timeout_ms / 1000,
                connect_timeout_s=self.connect_timeout_ms / 1000,
            )
            for url in self.urls
        ]

    def _credentials(self, url: str) -> dict[str, Any]:
        """Return the login arguments for the RegistryClient of this URL."""
        if self.token:
            return {"token": self.token}
        if self.credentials_source == "USER_INFO":
            user, _, password = self.user_info.partition(":")
            return {"user": user, "password": password}
        if self.token_source == "OAUTHBEARER":
            client = {
                access_token.ENDPOINT: self.issuer_url,
                access_token.CLIENT_ID: self.client_id,
                access_token.CLIENT_SECRET: self.client_secret,
                access_token.SCOPE: self.scope,
            }
            return {"token": lambda: access_token.access_token(client, current_cas(self._cas)).text}
        # If the user explicitly asked to inherit the login, send it to any address. Otherwise send it only over HTTPS
        # or to a loopback address.
        return _sasl_login(self.inherited) if self._asks_to_inherit or takes_login(url) else {}

    @property
    def _asks_to_inherit(self) -> bool:
        return self.credentials_source == "SASL_INHERIT" or self.token_source == "SASL_OAUTHBEARER_INHERIT"

    @property
    def _cas(self) -> dict[str, str]:
        """The settings that name the CAs of the registry and of its token endpoint."""
        return {_CA: self.ca_file, **https_cas(self.inherited)} if self.ca_file else service_cas(self.inherited)

    def _tls(self) -> ssl.SSLContext:
        """Create the TLS context for the registry. It is reloaded when its files change."""
        own = filter(None, (self.ca_file, self.certificate_file, self.key_file))
        return ReloadingContext([*tls_files(self._cas), *own], self._load_tls)

    def _load_tls(self) -> ssl.SSLContext:
        """Load the CAs and the client certificate into a new TLS context."""
        context = https_context(current_cas(self._cas))
        if path := self.certificate_file:
            try:
                context.load_cert_chain(path, self.key_file or None, lambda: self.key_password)
            except OSError as error:
                is_invalid = isinstance(error, ssl.SSLError)
                reason = "not a PEM file, or the wrong key or password" if is_invalid else error.strerror
                raise ConfigError(f"cannot load {path} for the schema registry: {reason}") from None
        return context


def is_serializer_setting(key: str) -> bool:
    """Return whether a key in a mixed set of settings belongs to `SerializerSettings.parse`."""
    return key in options.table(SerializerSettings) or key.startswith(_PREFIXES)


def _sasl_login(settings: Mapping[str, str]) -> dict[str, Any]:
    """Convert a Kafka client's SASL login to arguments for RegistryClient."""
    if "OAUTHBEARER" in (settings.get("sasl.mechanism"), settings.get("sasl.mechanisms")):
        return {"token": lambda: checked_token(settings)} if access_token.supports_token_settings(settings) else {}
    return {"user": settings.get("sasl.username", ""), "password": settings.get("sasl.password", "")}


def _text(value: Any) -> str:
    if isinstance(value, list | tuple):
        return ",".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


# Maps Java's setting names to Moldau's. The files must be PEM; JKS and PKCS12 stores are not supported.
_JAVA_NAMES: Final = {
    f"{_SSL}truststore.location": _CA,
    f"{_SSL}keystore.location": f"{_SSL}certificate.location",
}
_STORE_TYPES: Final = (f"{_SSL}truststore.type", f"{_SSL}keystore.type")
_PEM_ONLY: Final = "only PEM files are supported; convert the store with keytool or openssl"


def _renamed(key: str, text: str) -> tuple[str, str]:
    """Return a setting with its key in canonical form. Raise ConfigError for an unsupported key."""
    rows = options.table(SerializerSettings)
    for name in (key, key.removeprefix(_OWN_PREFIX), _JAVA_NAMES.get(key, "")):
        if name in rows or name in _STORE_TYPES:
            return name, text
    if key.startswith((f"{_SSL}truststore.", f"{_SSL}keystore.")):
        raise ConfigError(f"{key}: {_PEM_ONLY}")
    close = difflib.get_close_matches(key, rows, 1, 0.85)
    hint = f"did you mean {close[0]}?" if close else "see docs/reference/schemas/serialization.md"
    raise ConfigError(f"{key} is not a supported serializer setting; {hint}")
