"""Decides what happens to a key column that the settings mask, truncate or exclude.

Keys must stay distinct: compaction and upserts would otherwise keep only one of several rows. So a long hash is the
only mask that a key can have. With `moldau.masks.strict`, any other hidden key column stops the task. Without it, the
key has the column's values, as in Debezium.
"""

from __future__ import annotations

from msgspec import structs

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.masks import Mask, MaskKind
from moldau.connect.cdc.names import TableId
from moldau.connect.records import Schema
from moldau.connect.strict_masks import strict_advice
from moldau.core.base.errors import ConfigError

# A parameter in the schema of a hashed key field. A hash is cut to its column's length, so a longer column has other
# keys, and the parameter makes that visible.
HASH_LENGTH = "hashLength"
# With 80 bits, the chance of any collision among a billion rows is below one in a million.
_SHORTEST_HASH = 20
_OTHER_KEY = "Set message.key.columns to other unique columns"


def key_masking(
    connector: CaptureSource, table: TableId, column: str, schema: Schema, length: int | None
) -> tuple[Schema, Mask | None]:
    """Return the schema of a key column's field, and the function that masks it, if there is one.

    `length` is the column's declared length. Raise ConfigError if masks are strict and the column cannot be hidden.
    """
    name = f"{table}.{column}"
    for rule in connector.masks:
        if rule.columns.match(name) and (masking := rule.apply(schema, length)):
            masked, mask = masking
            if rule.kind is MaskKind.HASH and connector.has_strict_masks:
                return _hashed(name, masked, mask), mask
            if length is None or length > rule.kept_length:
                _report(connector, name, rule.kind, f"{_OTHER_KEY}, hash the column, or remove it from that setting")
                return schema, None
            break
    # A user who has named an excluded column as the key wants it there.
    if connector.columns.exclude.match(name) and not connector.message_key(table, [column], ()):
        _report(connector, name, "column.exclude.list", f"{_OTHER_KEY}, or to this key's columns to publish them")
    return schema, None


def has_hashed_field(key_schema: Schema) -> bool:
    return any(HASH_LENGTH in field.parameters for field in key_schema.fields.values())


def _hashed(name: str, schema: Schema, mask: Mask) -> Schema:
    """Return the schema of a hashed key field. Raise ConfigError if the hash is too short to identify a row."""
    length = len(mask(""))
    if length < _SHORTEST_HASH:
        raise ConfigError(
            f"the key column {name} is hashed, but its type cuts the hash to {length} characters, so different rows "
            f"could get the same key. {_OTHER_KEY}, or widen the column to at least {_SHORTEST_HASH} characters"
        )
    return structs.replace(schema, parameters={**schema.parameters, HASH_LENGTH: str(length)})


def _report(connector: CaptureSource, name: str, setting: str, remedy: str) -> None:
    """Raise ConfigError for a column that a key would publish, or warn once if masks are not strict."""
    problem = f"the column {name} of {setting} is a part of the key"
    if connector.has_strict_masks:
        raise ConfigError(f"{problem}, so its values would be published there. {remedy}")
    connector.key_warnings.warn(
        "%s: %s, so each record's key has its value in clear. %s", connector.name, problem, strict_advice(), key=name
    )
