"""Holds the base class of the log transforms that use expressions or patterns.

A log transform must update a record's schema together with its value, and count dropped records as `dropped`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from typing import Any, ClassVar

from moldau.connect.patterns import timeout_setting
from moldau.connect.records import SameKeyRecords, Texts
from moldau.connect.settings import declared
from moldau.connect.transforms.base import NamedField, Transform
from moldau.connect.transforms.logs.expression import compile_expression
from moldau.worker.expressions import Expression


class LogTransform(Transform):
    """A transform with expressions or patterns, and with settings whose names the user chooses."""

    timeout_ms = timeout_setting()
    prefixes: ClassVar[tuple[str, ...]] = ()  # settings with these prefixes are collected in `named`

    def __init__(self, settings: Mapping[str, str], *, on_key: bool = False) -> None:
        """Separate a transform's user-named settings, such as `fields.NAME`, from its declared settings."""
        fixed = declared(type(self))
        self.named_fields: list[NamedField] = []
        self.named = {
            name: text
            for name, text in settings.items()
            if name.startswith(self.prefixes) and name not in self.prefixes and name not in fixed
        }
        super().__init__({name: text for name, text in settings.items() if name not in self.named}, on_key=on_key)

    def expression(self, setting: str, default: object = None, *, is_test: bool = False) -> Expression:
        """Compile the expression in a setting, or raise BadSettings. If it is not set, it evaluates to `default`."""
        source = self.named[setting] if setting in self.named else self.settings[setting]
        if source is None:
            return lambda _value, _record: default
        return compile_expression(setting, source, self.timeout_ms, self.named_fields, is_test=is_test)

    def kept(self, records: SameKeyRecords, keeps: Sequence[Any]) -> SameKeyRecords:
        """Return the records whose entry in `keeps` is true, and count the others as dropped."""
        given = records.values
        values = Texts(list(compress(given.utf8, keeps))) if isinstance(given, Texts) else list(compress(given, keeps))
        self.counts["dropped"] += len(given) - len(values)
        return SameKeyRecords(records.topic, records.key, values)
