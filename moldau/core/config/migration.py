"""Translates a Kafka `server.properties` to a Moldau config, with a verdict per setting and no I/O."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from moldau.core.base.config_providers import is_reference
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import Option
from moldau.core.config import kafka_keys
from moldau.core.config.node_config import options

ACTED_ON = "acted on"
KEPT = "kept"  # accepted and shown, without an effect in this release
LEFT_OUT = "left out"  # a Kafka setting without effect here
WRONG = "wrong"  # startup would fail

HIDDEN = "(hidden)"  # shown in place of a value that may be a secret

_DURABILITY = (
    "With acks=all, records are synced to disk before the response; moldau.durability=page-cache behaves like Kafka."
)


class MigrationVerdict(NamedTuple):
    """The outcome for one setting of the old file. `why` is empty if it is obvious."""

    key: str
    value: str
    verdict: str
    why: str


def verdicts(given: Mapping[str, str]) -> list[MigrationVerdict]:
    """Return a migration verdict for each setting, in file order. Aliases are replaced by their main key."""
    known = options()
    rows: list[MigrationVerdict] = []
    for key, value in given.items():
        main_key = kafka_keys.ALIASES.get(key, key)
        if main_key != key and main_key in given:
            rows.append(MigrationVerdict(key, value, LEFT_OUT, f"{main_key} is also set and takes precedence"))
        else:
            rows.append(_verdict(known, main_key, value, "" if main_key == key else f"was {key}"))
    return rows


def _verdict(known: Mapping[str, Option], key: str, value: str, note: str) -> MigrationVerdict:
    """Decide whether one Kafka setting is copied, left out or invalid, and give the reason."""
    option = known.get(key)
    if option is None:
        if not kafka_keys.is_kafka_setting(key):
            close = kafka_keys.closest_setting(known, key)
            why = "neither Kafka nor Moldau has it" + (f"; did you mean {close}?" if close else "")
            return MigrationVerdict(key, value, WRONG if close else LEFT_OUT, why)
        shown = HIDDEN if kafka_keys.is_security(key) else value
        return MigrationVerdict(key, shown, LEFT_OUT, kafka_keys.no_effect_reason(key))
    if option.secret:
        return MigrationVerdict(key, HIDDEN, LEFT_OUT, "secrets are not copied: set it in the new file")
    if is_reference(value):
        return MigrationVerdict(
            key,
            value,
            LEFT_OUT,
            "the value comes from a config provider: set it in the new file, with config.providers",
        )
    try:
        option.parse(value)
    except ConfigError as error:
        return MigrationVerdict(key, value, WRONG, str(error))
    if option.has_no_effect(value):
        return MigrationVerdict(key, value, KEPT, "has no effect in this release")
    return MigrationVerdict(key, value, ACTED_ON, note)


def toml(rows: Sequence[MigrationVerdict], source: str) -> str:
    """Format the migrated settings as a TOML file."""
    return "\n".join([*_comments(rows, source), *(f"{json.dumps(row.key)} = {_value(row)}" for row in _kept(rows)), ""])


def properties(rows: Sequence[MigrationVerdict], source: str) -> str:
    """Format the migrated settings as a Java properties file."""
    return "\n".join([*_comments(rows, source), *(f"{row.key}={_escaped(row.value)}" for row in _kept(rows)), ""])


def _kept(rows: Sequence[MigrationVerdict]) -> Iterator[MigrationVerdict]:
    return (row for row in rows if row.verdict in (ACTED_ON, KEPT))


def _comments(rows: Sequence[MigrationVerdict], source: str) -> Iterator[str]:
    """Yield the header of the migrated config file. The header lists omitted settings and settings without effect."""
    yield f"# Settings for Moldau, from {_one_line(source)}."
    yield f"# {_DURABILITY}"
    for verdict, title in (
        (WRONG, "Left out because they are invalid"),
        (LEFT_OUT, "Left out because they have no effect"),
    ):
        lines = [row for row in rows if row.verdict == verdict]
        if lines:
            yield f"# {title}:"
            yield from (f"#   {_one_line(row.key)}: {_one_line(row.why)}" for row in lines)
    idle = [row.key for row in rows if row.verdict == KEPT]
    if idle:
        yield f"# Kept, but without effect in this release: {', '.join(idle)}"
    yield ""


def _one_line(text: str) -> str:
    return " ".join(text.split())


def _value(row: MigrationVerdict) -> str:
    """Format a setting's value as a TOML literal."""
    option = options()[row.key]
    if option.kind in ("INT", "SHORT", "LONG", "BOOLEAN"):
        return option.text(option.parse(row.value))
    return json.dumps(row.value, ensure_ascii=False)


def _escaped(value: str) -> str:
    """Escape a value for a Java properties file."""
    escaped = value.replace("\\", "\\\\").replace("\n", "\\n").replace("\r", "\\r").replace("\t", "\\t")
    return f"\\{escaped}" if escaped.startswith(" ") else escaped
