"""Turns a client's properties file into the settings with which a mirror reaches its source."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path

from moldau.client.config import from_java, properties_text, split_address
from moldau.core.base.errors import ConfigError
from moldau.core.base.properties import parse_properties
from moldau.core.protocol.mirrors import LOGIN
from moldau.security.mirror_login import (
    AWS_MSK_IAM,
    AWS_PROFILE,
    AWS_REGION,
    AWS_ROLE,
    AWS_SESSION,
    AWS_STS_REGION,
    EXTENSIONS,
    LOGIN_KEYS,
    parse_login,
)
from moldau.security.sasl.jaas import jaas_options
from moldau.security.tls.client_settings import load_context
from moldau.security.tls.trust import SYSTEM_CAS

_CONNECTION_PREFIXES = ("bootstrap.", "security.", "sasl.", "ssl.", "https.")
_QUOTED = re.compile(r"""(["']).*\1\s*""", re.DOTALL)
_MSK_HOST = re.compile(r"\.kafka(?:-serverless)?\.([a-z0-9-]+)\.amazonaws\.com")
_AWS_OPTIONS = {
    "awsProfileName": AWS_PROFILE,
    "awsRoleArn": AWS_ROLE,
    "awsRoleSessionName": AWS_SESSION,
    "awsStsRegion": AWS_STS_REGION,
}
_UNSUPPORTED = {
    "ssl.keystore.location": "convert the key store with `openssl pkcs12 -nodes`, and set ssl.keystore.type=PEM",
    "ssl.crl.location": "remove the setting to connect without a revocation list",
}


def login_settings(path: str | os.PathLike[str], servers: str = "") -> dict[str, str]:
    """Read a file of Java or librdkafka properties, and return the mirror settings `login` and `bootstrap.servers`.

    The login is empty for a source without TLS and SASL. The address is left out if the file has none. Properties
    that do not concern the connection are ignored. Raise ConfigError if the file is unreadable or unusable.
    `servers` is the source's address, if it is given outside the file.
    """
    try:
        properties = _trimmed(parse_properties(properties_text(os.fspath(path))))
        login = _login(properties, servers or properties.get("bootstrap.servers", ""))
        if not (login or properties.get("bootstrap.servers") or properties.get("security.protocol")):
            raise ConfigError(
                "the file has no connection setting; write lines such as security.protocol=SASL_SSL, "
                "or security.protocol=PLAINTEXT for a source without a login"
            )
        settings = {LOGIN: json.dumps(login) if login else ""}
        if login:
            load_context(parse_login(settings[LOGIN]))
    except OSError as error:
        why = error.strerror if error.filename else f"a certificate, the key or ssl.key.password is wrong: {error}"
        raise ConfigError(f"{error.filename or path}: {why}") from None
    except (ConfigError, ValueError) as error:
        raise ConfigError(f"{path}: {error}") from None
    if listed := properties.get("bootstrap.servers"):
        addresses = map(split_address, listed.split(","))
        texts = (f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in addresses)
        settings["bootstrap.servers"] = ",".join(texts)
    return settings


def _trimmed(properties: Mapping[str, str]) -> dict[str, str]:
    """Remove the spaces around values, except for librdkafka's passwords. Raise ConfigError for a quoted value."""
    passwords = {"sasl.password", "sasl.oauthbearer.client.secret"}
    if properties.keys() & {"ssl.key.location", "ssl.key.pem"}:  # Java has ssl.key.password too, and trims it
        passwords.add("ssl.key.password")
    trimmed = {key: value if key in passwords else value.strip() for key, value in properties.items()}
    for key, value in trimmed.items():
        if key.startswith(_CONNECTION_PREFIXES) and _QUOTED.fullmatch(value):
            raise ConfigError(f"the value of {key} is in quotes, which would be part of the value; remove them")
    return trimmed


def _login(properties: Mapping[str, str], servers: str) -> dict[str, str]:
    """Return the TLS and SASL settings among a client's properties, with PEM texts in place of file names."""
    settings = from_java(properties)
    if settings.get("security.protocol", "").upper() == "PLAINTEXT":
        return {}
    for key, advice in _UNSUPPORTED.items():
        if settings.get(key):
            raise ConfigError(f"a mirror cannot use this {key}: {advice}")
    for name in ("ssl.ca", "ssl.certificate", "ssl.key", "https.ca"):
        if (location := settings.get(f"{name}.location")) and location != SYSTEM_CAS:
            settings[f"{name}.pem"] = Path(location).read_text("ascii", "ignore")
    if settings.get("ssl.key.pem") == settings.get("ssl.certificate.pem"):  # one file has both
        settings.pop("ssl.key.pem", None)
    settings.setdefault("sasl.mechanism", settings.get("sasl.mechanisms", ""))
    handler = properties.get("sasl.login.callback.handler.class", "")
    if settings["sasl.mechanism"] == AWS_MSK_IAM or handler.startswith("software.amazon.msk."):
        settings = _aws_settings(properties, servers) | settings | {"sasl.mechanism": AWS_MSK_IAM}
    extensions = [
        f"{name.removeprefix('extension_')}={value}"
        for name, value in jaas_options(properties.get("sasl.jaas.config", "")).items()
        if name == "tokenauth" or name.startswith("extension_")
    ]
    settings[EXTENSIONS] = ",".join(extensions) or settings.get("sasl.oauthbearer.extensions", "")
    return {key: settings[key] for key in LOGIN_KEYS if settings.get(key)}


def _aws_settings(properties: Mapping[str, str], servers: str) -> dict[str, str]:
    """Translate the options of AWS's login module for Java, and take the region from the address."""
    options = jaas_options(properties.get("sasl.jaas.config", ""))
    if unsupported := [name for name in options if name.startswith("awsRole") and name not in _AWS_OPTIONS]:
        raise ConfigError(f"a mirror cannot use {unsupported[0]}: put it into an AWS profile, and set awsProfileName")
    settings = {key: options[name] for name, key in _AWS_OPTIONS.items() if name in options}
    if host := _MSK_HOST.search(servers):
        settings[AWS_REGION] = host[1]
    return settings
