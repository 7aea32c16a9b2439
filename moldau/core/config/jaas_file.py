"""Reads the JAAS file that KAFKA_OPTS names with -Djava.security.auth.login.config.

    KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret"; };

Compose files often use a JAAS file instead of `listener.name.NAME.plain.sasl.jaas.config`. The file's entries are
converted to such settings, with the lowest precedence. As in Kafka, a section `name.KafkaServer` applies to one
listener.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from pathlib import Path

from moldau.core.base.errors import ConfigError
from moldau.core.base.text import TextDecodeError, decode_text
from moldau.core.config.tls_config import LISTENER_PREFIX
from moldau.security.sasl.jaas import parse_jaas, parse_sections

PROPERTY = "-Djava.security.auth.login.config="
SECTION = "KafkaServer"
# SCRAM users are stored in the metadata; a SCRAM entry only holds this node's credentials for other nodes.
_MECHANISMS = {
    "PlainLoginModule": ("plain",),
    "ScramLoginModule": ("scram-sha-256", "scram-sha-512"),
    "OAuthBearerLoginModule": ("oauthbearer",),
}


def path_in(environment: Mapping[str, str]) -> str:
    """Return the JAAS file's path from the variable KAFKA_OPTS, or "" if no path is set."""
    try:
        options = shlex.split(environment.get("KAFKA_OPTS", ""))
    except ValueError:  # a quote that is not closed
        return ""
    return next((flag.removeprefix(PROPERTY).lstrip("=") for flag in options if flag.startswith(PROPERTY)), "")


def settings_in(path: str, listeners: str) -> dict[str, str]:
    """Convert a JAAS file to per-listener settings. Raise ConfigError if it cannot be read.

    `listeners` is a comma-separated list of listener addresses or names.
    """
    try:
        sections = parse_sections(decode_text(Path(path).read_bytes(), path))
    except TextDecodeError:
        raise
    except (OSError, ConfigError) as error:
        raise ConfigError(f"{path}: {error.strerror if isinstance(error, OSError) else error}") from None
    settings: dict[str, str] = {}
    for listener in listeners.split(","):
        name = listener.partition("://")[0].strip().lower()
        for entry in sections.get(f"{name}.{SECTION}") or sections.get(SECTION, []):
            for mechanism in _MECHANISMS.get(parse_jaas(entry).name, ()) if name else ():
                settings.setdefault(f"{LISTENER_PREFIX}{name}.{mechanism}.sasl.jaas.config", entry)
    return settings
