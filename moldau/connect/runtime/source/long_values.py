"""Splits a source's oversized values into several records, called pieces, after the transforms have run.

- Each piece holds a part of the message field, even if a transform has renamed that field. If splitting this way would
  lose another field, the value's JSON text is split instead.
- Each piece has the time, the severity, the source's own fields and the fields that transforms add.
- Only the first piece has the small fields that were parsed from the line. If an id were repeated, the pieces would
  replace each other in a sink. If an amount were repeated, it would be counted several times.
- A Python transform may return oversized bytes, text or a list. Its input is then split, and the transform is called
  again for each piece, so that every record can be decoded. If this attempt fails, the original result is split if it
  is plain text, and otherwise sent whole.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any

import msgspec

from moldau.connect.files.oversized import SplitValues, pieces
from moldau.connect.parsing.parsed_line import COMMON
from moldau.connect.transforms.base import Outcome, Record
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.data import parsed
from moldau.connect.transforms.line_decisions import Apply, records_of

logger = logging.getLogger("moldau.connect")

# When a long record is split, a field up to this size may be repeated in each piece, even if the split text contains it
# too.
_SMALL_FIELD_BYTES = 512
_NOT_JSON = (TypeError, ValueError, RecursionError)
_NOT_SPLIT = (
    "A Python transform returned a value above record.max.bytes. The value is not split, because splitting would "
    "lose data. If the record is rejected as too large, raise record.max.bytes and the topic's max.message.bytes."
)
_SPLIT_RESULT = (
    "A Python transform returned a value that exceeds record.max.bytes, so the value is split as text. Pieces of a "
    "format such as JSON cannot be decoded separately: raise record.max.bytes and the topic's max.message.bytes. "
    "Further cases are counted in split_transform_results."
)

_json = msgspec.json.encode


class LongValues:
    """Splits the oversized values of one batch. Create it before the transforms run, because they change values."""

    def __init__(self, split: SplitValues, chain: Chain) -> None:
        """Remember the content of a batch's oversized values, so that they can be split after the transforms."""
        self._split = split
        self._chain = chain
        self._measure = split.measure
        # Used to split the oversized results of a user's transform. Maps each result's `id()` to a function that splits
        # it.
        self._serialized: dict[int, Callable[[int], list[Any]]] = {}
        self._has_changed_struct = False  # whether a user's transform has changed an oversized struct
        self._is_result_split = False  # whether the text being split was produced by a transform
        self._envelope = COMMON.union(split.own)
        oversized = [value for value in split.whole if split.measure(value) > split.most]
        fields = [item for value in oversized if type(value) is dict for item in value.items()]
        self._unparsed = [value for value in oversized if type(value) is str]
        self._texts = {content for name, content in fields if name == split.text_field and type(content) is str}
        self._texts.update(self._unparsed)
        # Remember the names and the contents of the fields that were parsed from the lines. The content identifies a
        # field even after a transform has renamed it.
        self._line_names = {name for name, _ in fields} - self._envelope
        self._line_contents = {_json(content) for name, content in fields if name in self._line_names} - {
            _json(content) for name, content in fields if name in self._envelope and name != split.text_field
        }

    def is_from_line(self, content: Any) -> bool:
        """Return whether a value equals a field of an oversized line. For a struct, check the values inside it too."""
        if type(content) is dict and any(map(self.is_from_line, content.values())):
            return True
        try:
            return _json(content) in self._line_contents
        except _NOT_JSON:
            return False

    def call_user_code(self, apply: Apply, record: Record) -> Outcome:
        """Apply a user's transform to the whole record, and remember how to split any oversized serialized result."""
        given = record.value
        before = None
        if self._is_oversized(given):  # keep a copy, because the transform may change the record
            before = record.replace(value=deepcopy(given), key=deepcopy(record.key))
        split_given = self._serialized.get(id(given))
        outcome = apply(record)
        values = [result.value for result in records_of(outcome)]
        for index, value in enumerate(values):
            if type(value) is dict and self._is_oversized(value):
                self._has_changed_struct |= before is None or value != before.value
            is_unchanged = value is given and isinstance(value, str | bytes | msgspec.Raw)
            if type(value) is dict or is_unchanged or not self._is_oversized(value):
                continue
            if type(value) is not str or not (value in self._texts or self.is_from_line(value)):
                if before is not None and split_given is not None:
                    self._serialized[id(before.value)] = split_given
                self._serialized[id(value)] = partial(self._results_for_pieces, apply, before, values, index)
        return outcome

    def _results_for_pieces(
        self, apply: Apply, before: Record | None, values: list[Any], index: int, most: int
    ) -> list[Any]:
        """Split a transform's oversized result by splitting its input, and transforming each piece separately.

        `before` is the input, and `values[index]` is the oversized result. Each new result should be within the byte
        limit `most`. Return an empty list if the transform fails or data would be lost.
        """
        if before is None:  # the input is not oversized
            return [values[index]]
        try:
            for divisor in 1, 2, 4:  # an encoding may need more room than JSON
                inputs = self._fitted(before.value, most // divisor)
                records = (before.replace(value=deepcopy(piece), key=deepcopy(before.key)) for piece in inputs)
                results = [records_of(apply(record)) for record in records]
                if any(len(result) != len(values) for result in results):
                    return []
                parts = [result[index].value for result in results]
                if max(sizes := list(map(self._measure, parts))) <= most:
                    break
        except Exception:  # noqa: BLE001 - a user's transform may raise anything
            return []
        # If the new results are much smaller than expected, data was probably lost: the transform needs a large field
        # that the pieces lack. Reject the results in that case.
        share = min(1, sum(map(self._measure, inputs)) / self._measure(before.value))
        return parts if sum(sizes) >= self._measure(values[index]) * share / 2 else []

    def _is_oversized(self, value: Any) -> bool:
        try:
            return self._measure(value) > self._split.most
        except _NOT_JSON:
            return False

    def fitted(self, value: Any) -> list[Any]:
        """Split a value into smaller values that fit the size limit.

        Return `[value]` if it already fits or cannot be split.
        """
        self._is_result_split = False
        try:
            values = self._fitted(value, self._split.most)
        except _NOT_JSON:  # let the converter accept or reject a value that is not JSON
            return [value]
        if self._is_result_split and values[1:]:
            self._chain.counts["split_transform_results"] += 1
            if self._chain.counts["split_transform_results"] == 1:
                logger.warning(_SPLIT_RESULT)
        return values

    def _pieces(self, text: str, most: int) -> list[str]:
        """Split text into pieces within the byte limit `most`. Note whether a user's transform produced the text."""
        if self._has_changed_struct and not (text in self._texts or self.is_from_line(text)):
            self._is_result_split = True
        return list(pieces(text, most))

    def _fitted(self, value: Any, most: int) -> list[Any]:
        """Split a value into pieces within the byte limit `most`, in the way that suits its type and origin."""
        if self._measure(value) <= most:
            return [value]
        if split := self._serialized.get(id(value)):
            if parts := split(most):
                return parts
            if type(value) is not str or value.startswith(("{", "[", "<")):  # only plain text may be split anywhere
                logger.warning(_NOT_SPLIT)
                return [value]
            self._is_result_split = True
        value = parsed(value)
        if type(value) is not dict:
            return self._pieces(value if type(value) is str else _json(value).decode(), most)
        for name, content in value.items() if self._split.text_field not in value else ():
            is_wrapped = type(content) is dict and name not in self._line_names and self._split.text_field in content
            is_wrapped = is_wrapped or id(content) in self._serialized
            # The log record is wrapped in this field, for example by HoistField.
            if is_wrapped and (others := self._measure(value | {name: None})) <= most // 2:
                return [value | {name: piece} for piece in self._fitted(content, most - others)]
        return self._struct_pieces(value, most)

    def _struct_pieces(self, value: dict[str, Any], most: int) -> list[Any]:
        """Split a struct into several structs that each hold a piece of its text field.

        If a field would be lost, the pieces hold the JSON of the whole struct instead.
        """
        name = self._name_of_text(value)
        bare = {name: ""}
        text = value.get(name)
        # A value without a text field is a data row, and its fields must not be repeated in each piece.
        is_complete = type(text) is str
        is_line = is_complete and self._is_line(name, value[name])
        room = most // 2 - self._measure(bare)
        for field, content in value.items() if is_complete else ():
            if field == name:
                continue
            size = self._measure({field: content})
            is_in_text = self._split.as_json and field in self._line_names
            is_in_text = is_in_text or (is_line and self._is_as_parsed(field, content))
            if size <= room and (size <= _SMALL_FIELD_BYTES or not is_in_text):
                bare[field] = content
                room -= size
            elif not is_in_text:
                is_complete = False
        if not is_complete or self._split.as_json:
            text = _json(value).decode()
        first, *others = self._pieces(str(text), most - self._measure(bare))
        repeated = {field: content for field, content in bare.items() if self._is_repeated(field, content)}
        return [bare | {name: first}, *(repeated | {name: part} for part in others)]

    def _is_line(self, name: str, text: str) -> bool:
        """Return whether the text is still the whole original line, apart from masked parts."""
        is_replaced = self._chain.parses or self._chain.may_set(name)
        return self._split.are_lines and (text in self._texts or (name == self._split.text_field and not is_replaced))

    def _is_as_parsed(self, field: str, content: Any) -> bool:
        """Return whether a log field still has the value that was parsed from the line. Masked parts are ignored."""
        is_parsed = field in self._line_names or (self._chain.parses and not self._chain.is_constant(field))
        return self.is_from_line(content) or (is_parsed and not self._chain.may_set(field))

    def _is_repeated(self, field: str, content: Any) -> bool:
        """Return whether a field is repeated in all records of a split value, instead of being only in the first."""
        if field in self._envelope or self._chain.is_constant(field):
            return True
        if self._chain.parses or field in self._line_names or self.is_from_line(content):
            return False
        # Do not repeat a field whose name occurs in the line, because a user's function may have parsed it from there.
        return not any(f'"{field}"' in line or f"{field}=" in line for line in self._unparsed)

    def _name_of_text(self, value: dict[str, Any]) -> str:
        """Return the name of the field whose text is split. If it was renamed, choose the longest new text field."""
        if self._split.text_field in value or not self._texts:
            return self._split.text_field
        lengths = {
            name: len(content)
            for name, content in value.items()
            if type(content) is str
            and name not in self._line_names
            and (len(content) > _SMALL_FIELD_BYTES or (name not in self._envelope and content in self._texts))
        }
        return max(lengths, key=lengths.__getitem__, default=self._split.text_field)
