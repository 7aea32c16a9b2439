"""The transform that removes personal data and secrets."""

from __future__ import annotations

import hmac
import logging
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from moldau.connect.encoded_records import JsonValues
from moldau.connect.patterns import Match, Pattern
from moldau.connect.records import SameKeyRecords, Schema, Texts
from moldau.connect.settings import BadSettings, Secret, Setting
from moldau.connect.transforms.base import Record
from moldau.connect.transforms.data import parsed
from moldau.connect.transforms.logs.base import LogTransform
from moldau.connect.transforms.logs.detectors import AT_SIGN, BUILT_IN, Detector, Spans
from moldau.connect.transforms.logs.paths import glob_matcher
from moldau.connect.transforms.logs.redactor import Redactor, Replacer
from moldau.connect.transforms.schemas import SchemaFitter

logger = logging.getLogger(__name__)

_SEPARATORS = re.compile(r"%20|\\xa0|[\W_]")


class _Mask:
    def __init__(self, replacement: str) -> None:
        self._replacement = replacement

    def text(self, name: str, found: str) -> str:
        del found
        return self._replacement.replace("{pattern}", name)

    def number(self, found: str) -> int:
        del found
        return 0


class _KeyedHash:
    """Without the key, nobody can try all card numbers or known addresses."""

    def __init__(self, key: str) -> None:
        self._key = key.encode()

    def text(self, name: str, found: str) -> str:
        if name in ("card", "iban", "phone"):
            found = _SEPARATORS.sub("", found)
        elif name == "email":
            found = AT_SIGN.sub("@", found.lower())
        return f"[{name}:{self._digest(found)[:12].hex()}]"

    def number(self, found: str) -> int:
        return 10**17 + int.from_bytes(self._digest(found)) % 10**17  # no card begins with 1

    def _digest(self, found: str) -> bytes:
        return hmac.digest(self._key, found.encode(errors="surrogatepass"), "sha256")


class Redact(LogTransform):
    """Replaces matches in values and headers. `regex.NAME` adds a pattern."""

    patterns = Setting(
        "patterns", list[str], None, doc=f"Of {', '.join(BUILT_IN)}. Without it and regex.NAME: email,card."
    )
    fields = Setting("fields", list[str], [], doc="Globs of the only fields to redact. By default all.")
    exceptions = Setting("except", list[str], [], doc="Globs of the fields that stay as they are.")
    mode = Setting("mode", str, "mask", allowed=("mask", "hash"), doc="With hash, equal data stays recognizable.")
    replacement = Setting("replacement", str, None, doc="The mask, by default [REDACTED]. {pattern} is its name.")
    hash_secret = Setting("hash.secret", Secret, None, doc="For mode=hash: a secret of at least 16 characters.")
    keys = Setting("keys", bool, None, doc="Whether to redact record keys. By default only with mode=hash.")
    headers = Setting("headers", bool, True, doc="Whether to redact the values of headers.")
    prefixes = ("regex.",)

    def prepare(self) -> None:
        self._redactor = Redactor(self._detectors(), self._replacer())
        self._is_chosen, self._is_exempt = glob_matcher(self.fields), glob_matcher(self.exceptions)
        self._takes_all = not self.fields and not self.exceptions
        self.takes_json = self._takes_all and not self.named
        # A mask would give different entities one key, and compaction or an upsert would then keep only one of them.
        self._redacts_keys = self.mode == "hash" if self.keys is None else self.keys
        self._checks_keys = self.keys is None
        self._has_warned = False
        self._fitter = SchemaFitter()

    def apply(self, record: Record) -> Record:
        with self._counting() as counts:
            (value,) = self._values([record.value])
            key = self._key(record.key, counts, 1)
            if record.headers and self.headers:
                record.headers = [(name, self._redactor.field(name, each)) for name, each in record.headers]
            record.value_schema = self._schema(record.value_schema, value, record.value)
            record.key_schema = self._schema(record.key_schema, key, record.key)
            record.value, record.key = value, key
        return record

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords:
        with self._counting() as counts:
            values = self._values(records.values)
            return SameKeyRecords(records.topic, self._key(records.key, counts, len(records)), values)

    @contextmanager
    def _counting(self) -> Iterator[Counter[str]]:
        """Count the matches, unless the block fails."""
        counts = self._redactor.found
        counts.clear()
        yield counts
        if counts:
            self.counts.update(counts)

    def _values(self, values: Sequence[Any]) -> Sequence[Any]:
        suspects = self._redactor.suspects(values)
        if not suspects:
            return values
        if isinstance(values, Texts):
            utf8 = list(values.utf8)
            for index in suspects:
                utf8[index] = self._redactor.value(utf8[index])
            return Texts(utf8)
        if isinstance(values, JsonValues) and self._takes_all:
            utf8 = list(values.utf8)
            for index, hints in suspects.items():
                utf8[index] = self._redactor.hinted_json(utf8[index], hints)
            return JsonValues(utf8)
        result = list(values)
        for index in suspects:
            result[index] = self._value(result[index])
        return result

    def _value(self, value: Any) -> Any:
        if self._takes_all or not isinstance(fields := parsed(value), dict):
            return self._redactor.value(value)
        clean = self._chosen(fields, "", not self.fields)
        return value if clean is fields else clean

    def _chosen(self, fields: dict[str, Any], prefix: str, inside_chosen: bool) -> Any:
        def redact(name: str, value: Any) -> Any:
            dotted = f"{prefix}{name}"
            if self._is_exempt(dotted):
                return value
            is_chosen = inside_chosen or self._is_chosen(dotted)
            if isinstance(value, dict):
                return self._chosen(value, f"{dotted}.", is_chosen)
            if isinstance(value, list | tuple):
                items = [redact(name, each) for each in value]
                return value if all(new is old for new, old in zip(items, value, strict=True)) else items
            # JSON that a source passed as it is may have a chosen field, so all of it is redacted.
            has_fields = not is_chosen and isinstance(parsed(value), dict | list)
            return self._redactor.field(name, value) if is_chosen or has_fields else value

        return self._redactor.fields(fields, redact, names=inside_chosen)

    def _key(self, key: Any, counts: Counter[str], records: int) -> Any:
        if key is None or not (self._redacts_keys or self._checks_keys):
            return key
        before = counts.copy()
        clean = self._redactor.value(key)
        if clean is key:
            return key
        counts.clear()
        counts.update(before)
        counts["keys_redacted" if self._redacts_keys else "keys_not_redacted"] += records
        if not self._redacts_keys and not self._has_warned:
            logger.warning("Redact left a match in a record's key; set mode=hash, or keys to true or false")
            self._has_warned = True
        return clean if self._redacts_keys else key

    def _schema(self, schema: Schema | None, data: Any, before: Any) -> Schema | None:
        """Values keep their types, but a field's name may have changed."""
        if schema is None or data is before or not _has_other_names(data, before):
            return schema
        return self._fitter.fit(schema, data)

    def _detectors(self) -> list[Detector]:
        own = {name.removeprefix("regex."): text for name, text in self.named.items()}
        listed = self.patterns if self.patterns is not None else [] if own else ["email", "card"]
        if unknown := [name for name in listed if name not in BUILT_IN and name not in own]:
            why = f"unknown pattern {unknown[0]}; available: {', '.join(BUILT_IN)}; or set regex.{unknown[0]}"
            raise BadSettings({"patterns": why})
        if taken := [name for name in own if name in BUILT_IN]:
            raise BadSettings({f"regex.{taken[0]}": "a built-in pattern has this name; choose another"})
        if not listed and not own:
            raise BadSettings({"patterns": "must not be empty"})
        built_in = [each for name, each in BUILT_IN.items() if name in listed]
        return built_in + [_custom(name, Pattern(f"regex.{name}", text, self.timeout_ms)) for name, text in own.items()]

    def _replacer(self) -> Replacer:
        if self.mode == "mask":
            if self.hash_secret is not None:
                raise BadSettings({"hash.secret": "it needs mode=hash"})
            return _Mask("[REDACTED]" if self.replacement is None else self.replacement)
        if self.replacement is not None:
            raise BadSettings({"replacement": "it needs mode=mask"})
        if self.hash_secret is None or len(self.hash_secret.value) < 16:
            raise BadSettings({"hash.secret": "mode=hash needs a secret of at least 16 characters"})
        return _KeyedHash(self.hash_secret.value)


def _custom(name: str, pattern: Pattern) -> Detector:
    group = pattern.groupindex.get("redact", 0)

    def find(text: str) -> Spans:
        spans = set()

        def note(found: Match) -> str:
            spans.add(found.span(group))
            return ""

        pattern.sub(note, text)  # unlike a loop of searches, this has one time limit for the whole text
        return ((start, end) for start, end in spans if start < end)

    return Detector(name, find)


def _has_other_names(data: Any, before: Any) -> bool:
    if data is before:
        return False
    if isinstance(data, dict) and isinstance(before, dict):
        return data.keys() != before.keys() or any(_has_other_names(data[name], before[name]) for name in data)
    return isinstance(data, list) and any(map(_has_other_names, data, before))
