"""The values of a file's records: text, or parsed fields. A value that is too large is sent unparsed, in pieces."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Any

import msgspec

from moldau.connect.files import oversized
from moldau.connect.files.records.containers import container_fields
from moldau.connect.files.records.joiner import Joined
from moldau.connect.parsing.parsed_line import COMMON
from moldau.connect.parsing.values import ValueParser

_CACHED_FILES = 16_384
_CACHED_HEADERS = 256
_GROWTH = 1024  # no value is this many times its line's length, even if nested JSON is flattened
_encode = msgspec.json.Encoder().encode


class FileValues:
    """Without `parser` values are text. `too_large(file)` is called for each line that exceeds `most`.

    With `as_json`, parsed values are returned encoded.
    """

    def __init__(
        self, parser: ValueParser | None, node: str | None, too_large: Callable[[str], None], *, as_json: bool = False
    ) -> None:
        self.needs_header = parser is not None and parser.needs_header
        self._parser = parser
        self._node = {} if node is None else {"node": node}
        self._too_large = too_large
        self.are_encoded = as_json and parser is not None
        self._with_header = lru_cache(_CACHED_HEADERS)(self._parser_for)
        self._container_fields = lru_cache(_CACHED_FILES)(container_fields)

    def of_lines(
        self, file: str, texts: Sequence[str], size: int, header: str | None, most: int, now_ms: int
    ) -> Sequence[Any]:
        """The values of `texts`, which took `size` bytes in the file."""
        if self._parser is None:
            if size * oversized.WORST_GROWTH <= most:
                return texts
            return [part for text in texts for part in self._text_pieces(file, text, most)]
        parser, own = self._with_header(header), {"file": file, **self._node}
        if not self.are_encoded:
            return self._fitting(file, texts, parser.values(texts, own, now_ms), own, most)
        return self._fitting_json(file, texts, parser.encoded(texts, own, now_ms), own, most)

    def of_container(self, file: str, records: Sequence[Joined], most: int, now_ms: int) -> Sequence[Any]:
        """The values of a container's records."""
        assert self._parser is not None
        fields = {"file": file, "stream": None, **self._container_fields(file), **self._node}
        by_stream = {stream: fields | {"stream": stream} for stream in ("stdout", "stderr", None)}
        texts, values = ["\n".join(record.lines) for record in records], []
        for text, record in zip(texts, records, strict=True):
            own = by_stream[record.stream]
            if record.attributes:
                own = own | {f"attrs.{name}": value for name, value in record.attributes.items()}
            values.append(self._parser.value(text, own, now_ms, record.time_ms))
        if self.are_encoded:
            return self._fitting_json(file, texts, list(map(_encode, values)), fields, most)
        has_attributes = any(record.attributes for record in records)
        return self._fitting(file, texts, values, fields, most, measure_all=has_attributes)

    def _parser_for(self, header: str | None) -> ValueParser:
        assert self._parser is not None
        return self._parser if header is None else self._parser.with_header(header)

    def _fitting(
        self,
        file: str,
        texts: Sequence[str],
        values: list[dict[str, Any]],
        own: Mapping[str, Any],
        most: int,
        *,
        measure_all: bool = False,
    ) -> list[dict[str, Any]]:
        fitting = []
        short = -1 if measure_all else most // _GROWTH
        for text, value in zip(texts, values, strict=True):
            if len(text) <= short or oversized.size_of(value) <= most:
                fitting.append(value)
                continue
            self._too_large(file)
            bare = {name: each for name, each in value.items() if name in COMMON or name in own} | {"message": ""}
            fitting += [{**bare, "message": part} for part in oversized.pieces(text, most - oversized.size_of(bare))]
        return fitting

    def _fitting_json(
        self, file: str, texts: Sequence[str], encoded: list[bytes], own: Mapping[str, Any], most: int
    ) -> list[bytes]:
        if max(map(len, encoded), default=0) <= most:
            return encoded
        fitting = []
        for text, value in zip(texts, encoded, strict=True):
            if len(value) <= most:
                fitting.append(value)
            else:
                fitting += map(
                    _encode, self._fitting(file, [text], [msgspec.json.decode(value)], own, most, measure_all=True)
                )
        return fitting

    def _text_pieces(self, file: str, text: str, most: int) -> list[str]:
        parts = list(oversized.pieces(text, most))
        if len(parts) > 1:
            self._too_large(file)
        return parts
