"""Removes or renames log fields that were rejected by an Elasticsearch mapping.

New releases of the log parsers can add fields, and that must not stop the sink. A field that a strict mapping lacks is
therefore left out. A field such as `level` or `time` is left out or renamed if the mapping has another type for it.

The sink learns the rejected fields from Elasticsearch's error messages. It therefore needs no permission to read the
mapping, and can also write through an index alias.
"""

from __future__ import annotations

import logging
import re
import time
from collections import Counter
from collections.abc import Callable

import msgspec

from moldau.connect.log_records import OmissionWarnings
from moldau.connect.parsing.common_fields import REPEATED_FIELDS, SOURCE_OF
from moldau.connect.parsing.precise_times import PreciseTimes
from moldau.connect.parsing.severity import severity_of_level
from moldau.connect.web.elasticsearch.documents import Action
from moldau.connect.web.elasticsearch.responses import Result
from moldau.core.base.log_limiter import LogLimiter

_UNKNOWN_FIELD = re.compile(r"dynamic introduction of \[(.+)\] within \[(.+)\] is not allowed")
# Matches only the start of an error's reason, because the rest may quote the document.
_CONFLICTING_FIELD = re.compile(
    r"(?:\[\d+:\d+\] )?(?:failed to parse field|Could not dynamically add mapping for field"
    r"|(?:Existing|object) mapping for|can't merge a non object mapping) \[([^\]]+)\]"
    r"(?:\. Existing mapping for \[([^\]]+)\])?"
)
# Parent names are included, because a field such as `log.level` can also conflict with the mapping of `log`.
_KEPT_NAMES = REPEATED_FIELDS | {field.partition(".")[0] for field in REPEATED_FIELDS}
_RENAMES = "%s: the index %s has another type for the field %s, so values that do not fit are stored in %s_"
_ROOT = "_doc"
_RETRY_S = 60.0  # Rejected fields are forgotten after this time, because a user may have added them to the mapping.
_FIELDS_MAX = 10_000
_OBJECT = msgspec.json.Decoder(dict[str, msgspec.Raw])
_VALUE = msgspec.json.Decoder(float_hook=str)
_ARRAY = msgspec.json.Decoder(list[msgspec.Raw])


class StrictMappings:
    """Remembers the fields that each index rejects, as dotted paths, and removes them from payloads.

    A payload is a bulk action line followed by a document.
    """

    def __init__(self, name: str, counts: Counter[str], clock: Callable[[], float] = time.monotonic) -> None:
        self.unmapped: dict[str, set[str]] = {}  # by index
        self._name = name
        self._counts = counts
        self._clock = clock
        self._times = PreciseTimes()
        self._reminders = LogLimiter(logging.getLogger("moldau.connect"), interval_ms=60_000)
        self._size = 0
        self._expires_s = 0.0
        self._warnings = OmissionWarnings("add it to the index's strict mapping")
        self._conflicts = OmissionWarnings("rename the field, or change the mapping", "cannot store some values of")

    def learn(self, payload: bytes, action: Action, result: Result) -> bytes | None:
        """Remove or rename the field mentioned in an Elasticsearch error. Return the new payload.

        Return None if that cannot fix the error. If the error says that a strict mapping lacks the field, the field is
        also removed from later documents.
        """
        reasons = (cause.reason or "" for cause in result.causes() if cause.type == "strict_dynamic_mapping_exception")
        if (match := next(filter(None, map(_UNKNOWN_FIELD.search, reasons)), None)) is None:
            return self._without_conflict(payload, action, result)
        self._forget_if_due()
        fields = self.unmapped.setdefault(action.index, set())
        path = match[1] if match[2] == _ROOT else f"{match[2]}.{match[1]}"
        self._size += path not in fields
        fields.add(path)
        shorter = self._without(payload, action, fields, self._warnings)
        # The field may not be in the payload at all, if an ingest pipeline added it.
        return None if shorter is payload else shorter

    def fitted(self, payload: bytes, action: Action) -> bytes:
        """Return the payload without the fields that its index is known to lack."""
        self._forget_if_due()
        fields = self.unmapped.get(action.index)
        return self._without(payload, action, fields, self._warnings) if fields else payload

    def _forget_if_due(self) -> None:
        """Forget the rejected fields if they have expired, or if there are too many."""
        if self._clock() >= self._expires_s or self._size >= _FIELDS_MAX:
            self.unmapped, self._size, self._expires_s = {}, 0, self._clock() + _RETRY_S

    def _without_conflict(self, payload: bytes, action: Action, result: Result) -> bytes | None:
        """Fix a payload whose log field, such as `level` or `time`, has another type than in the mapping.

        The field is removed if it only repeats the record's severity or timestamp. Otherwise it is renamed, for example
        from `level` to `level_`. If the new name is rejected too, the field is removed. Later documents are not
        affected, because their values may have the right type. Return None if the error is about any other field.
        """
        matches = (_CONFLICTING_FIELD.match(cause.reason or "") for cause in result.causes())
        names = (match[2] or match[1] for match in matches if match)
        if (name := next((name for name in names if name.removesuffix("_") in _KEPT_NAMES), None)) is None:
            return None
        line, _, source = payload.partition(b"\n")
        update = _OBJECT.decode(source) if action.kind == "update" else None
        document = _OBJECT.decode(source if update is None else update["doc"])
        new_names = {field: f"{name}_{field[len(name) :]}" for field in document if f"{field}.".startswith(f"{name}.")}
        omitted = {
            field
            for field, new_name in new_names.items()
            if name.endswith("_") or new_name in document or self._is_repeated(field, document[field])
        }
        if omitted:
            return self._without(payload, action, omitted, self._conflicts)
        if not new_names:
            return None
        self._counts["renamed_log_fields"] += len(new_names)
        self._reminders.warn(_RENAMES, self._name, action.index, name, name)
        renamed = {new_names.get(field, field): value for field, value in document.items()}
        return b"%b\n%b" % (line, msgspec.json.encode(renamed if update is None else update | {"doc": renamed}))

    def _is_repeated(self, field: str, encoded: msgspec.Raw) -> bool:
        """Return whether a field holds a recognized log level or time.

        Such a field only repeats the record's `severity` or `timestamp`.
        """
        value = _VALUE.decode(encoded) if field in REPEATED_FIELDS else None
        if type(value) not in (str, int):
            return False
        if SOURCE_OF[field] == "timestamp":
            return self._times.instant(str(value), None) is not None
        return SOURCE_OF[field] == "severity" and severity_of_level(value) is not None

    def _without(self, payload: bytes, action: Action, fields: set[str], warnings: OmissionWarnings) -> bytes:
        """Return the payload without these fields. Count the removed fields and warn about them."""
        line, _, source = payload.partition(b"\n")
        update = _OBJECT.decode(source) if action.kind == "update" else None
        omitted: list[str] = []
        document = _pruned(msgspec.Raw(source) if update is None else update["doc"], "", fields, omitted)
        if not omitted:
            return payload
        self._counts["omitted_log_fields"] += len(omitted)
        warnings.warn(f"{self._name}: the index {action.index}", omitted)
        return b"%b\n%b" % (line, document if update is None else msgspec.json.encode(update | {"doc": document}))


def _pruned(value: msgspec.Raw, prefix: str, fields: set[str], omitted: list[str]) -> msgspec.Raw:
    """Remove the dotted paths in `fields` from encoded JSON, and append the removed paths to `omitted`.

    The other values stay encoded, so that no number changes. A dot in a name counts as nesting, as in Elasticsearch.
    """
    first = bytes(memoryview(value)[:1])
    if first not in (b"{", b"[") or not any(field.startswith(prefix) for field in fields):
        return value
    if first == b"[":
        return msgspec.Raw(
            msgspec.json.encode([_pruned(item, prefix, fields, omitted) for item in _ARRAY.decode(value)])
        )
    kept = {}
    for name, inner in _OBJECT.decode(value).items():
        owner = path = prefix + name
        while owner and owner not in fields:
            owner = owner.rpartition(".")[0]
        if owner:
            omitted.append(path)
        else:
            kept[name] = _pruned(inner, f"{path}.", fields, omitted)
    return msgspec.Raw(msgspec.json.encode(kept))
