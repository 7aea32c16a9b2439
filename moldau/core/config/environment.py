r"""Reads settings from environment variables, named as in Apache Kafka's container image.

A key is written in upper case, with `_` for `.`, `__` for `_` and `___` for `-`:

    KAFKA_LOG_DIRS=/data          log.dirs=/data
    MOLDAU_DURABILITY=synced      moldau.durability=synced (the leading `moldau.` of our own keys may be left out)

Kafka's image writes each KAFKA_ variable as KEY=VALUE into server.properties, so the value is parsed like text in that
file. `\n` and `\"` are escapes, a trailing backslash continues the line, and each additional line is another setting.
Moldau adds one rule: if the additional lines are not settings, as in PEM text, the whole text is one literal value. The
value of a MOLDAU_ variable is always literal.

Variables that Kubernetes and Docker set for a service named `moldau` or `kafka` are ignored.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from moldau.core.base.errors import ConfigError
from moldau.core.base.properties import parse_properties

KAFKA_PREFIX = "KAFKA_"
MOLDAU_PREFIX = "MOLDAU_"

# Read by the command line or by tests; not settings of a broker.
NOT_SETTINGS = frozenset(
    {
        "MOLDAU_BOOTSTRAP",
        "MOLDAU_COMMAND_CONFIG",
        "MOLDAU_DATABASE",
        "MOLDAU_DATA_DIR",
        "MOLDAU_DEFAULTS",  # it ranks below the setting in a file, unlike the other variables
        "MOLDAU_OUTPUT",
        "MOLDAU_OIDC_CLIENT_SECRET",
        "MOLDAU_PEER_HOME",
        "MOLDAU_PROFILE",
        "MOLDAU_REGISTRY",
        "MOLDAU_TRACEBACK",
        "MOLDAU_CONNECT",
        "MOLDAU_KEYS",
        "MOLDAU_ONCE",
        "MOLDAU_STATUS_DIR",
        "MOLDAU_FEEDS_DIR",
        "MOLDAU_TRACE_FLUSH_TIMEOUT_MS",
        "MOLDAU_COUNT_BYTES_MAX",
        "MOLDAU_PROTOBUF_INDEXES",
        "MOLDAU_SQL_HISTORY",
    }
)

# These variables configure the JVM and the start script of Kafka's image. They are silently ignored, except that
# KAFKA_OPTS may name a JAAS file.
_JVM_VARIABLES = frozenset(
    {
        "KAFKA_GC_LOG_OPTS",
        "KAFKA_HEAP_OPTS",
        "KAFKA_JMX_HOSTNAME",
        "KAFKA_JMX_OPTS",
        "KAFKA_JMX_PORT",
        "KAFKA_JVM_PERFORMANCE_OPTS",
        "KAFKA_LOG4J_LOGGERS",
        "KAFKA_LOG4J_OPTS",
        "KAFKA_LOG4J_ROOT_LOGLEVEL",
        "KAFKA_OPTS",
        "KAFKA_TOOLS_LOG4J_LOGLEVEL",
        "KAFKA_VERSION",
    }
)

# Matches the variables that Kubernetes sets for a service of any name, such as MOLDAU_METRICS_SERVICE_HOST for the
# service `moldau-metrics`.
_SERVICE_VARIABLE = re.compile(
    r"\w+_(?:SERVICE_HOST|SERVICE_PORT(?:_\w+)?|PORT_\d+_(?:TCP|UDP|SCTP)(?:_(?:PROTO|PORT|ADDR))?)", re.ASCII
)
_SERVICE_URL = re.compile(r"(?:tcp|udp|sctp)://")


class EnvironmentSetting(NamedTuple):
    """A setting's text, and the variable that it comes from."""

    text: str
    name: str


def from_kafka(
    known: Callable[[str], bool], environment: Mapping[str, str], warnings: list[str]
) -> dict[str, EnvironmentSetting]:
    """Return the settings in KAFKA_ variables, and add a warning for each unknown variable.

    `known` tests whether a key is a setting. Raise ConfigError if a value has a malformed escape.
    """
    settings: dict[str, EnvironmentSetting] = {}
    further: dict[str, EnvironmentSetting] = {}
    problems: list[str] = []
    for name, text in sorted(environment.items()):
        if not name.startswith(KAFKA_PREFIX) or name in _JVM_VARIABLES or is_service_discovery_variable(name, text):
            continue
        key = key_of_variable(name, KAFKA_PREFIX)
        if not known(key):
            warnings.append(f"variable {name} ignored: neither Kafka nor Moldau has a setting {key}")
            continue
        try:
            lines = _lines(known, key, text)
        except ValueError:  # do not show the exception: it quotes the value, which may be a secret
            problems.append(
                f"variable {name}: \\u must be followed by four hexadecimal digits; write \\\\ for a backslash, as in "
                "a properties file"
            )
            continue
        settings[key] = EnvironmentSetting(lines.pop(key), name)
        further.update({other: EnvironmentSetting(value, name) for other, value in lines.items()})
    if problems:
        raise ConfigError("\n".join(problems))
    return further | settings


def from_moldau(known: Callable[[str], bool], environment: Mapping[str, str]) -> dict[str, EnvironmentSetting]:
    """Return the settings from the `MOLDAU_*` variables. Unknown keys are included, so that they can be reported."""
    settings: dict[str, EnvironmentSetting] = {}
    for name, text in sorted(environment.items()):
        if not name.startswith(MOLDAU_PREFIX) or name in NOT_SETTINGS:
            continue
        key = key_of_variable(name, MOLDAU_PREFIX)
        if not known(key) and known(f"moldau.{key}"):
            key = f"moldau.{key}"
        if known(key) or not is_service_discovery_variable(name, text):
            settings[key] = EnvironmentSetting(text, name)
    return settings


def key_of_variable(name: str, prefix: str) -> str:
    """Convert a variable name to a setting's key, such as KAFKA_LOG_DIRS to log.dirs."""
    dotted = name.removeprefix(prefix).lower().replace("_", ".")
    return dotted.replace("...", "-").replace("..", "_")


def is_service_discovery_variable(name: str, text: str) -> bool:
    """Return whether Kubernetes or a Docker link set this variable for service discovery."""
    if name.endswith("_PORT") and _SERVICE_URL.match(text):
        return True
    return _SERVICE_VARIABLE.fullmatch(name) is not None


def _lines(known: Callable[[str], bool], key: str, text: str) -> dict[str, str]:
    """Parse a variable's value as properties: the value of `key`, and more settings on later lines.

    If a later line is not a setting, the whole text is the value of `key`. Raise ValueError for a malformed escape.
    """
    pairs = parse_properties(f"{key}={text}")
    return pairs if all(map(known, pairs)) else {key: text}
