"""The rules of UTF-8 that the kernels for JSON, Avro and Protobuf share."""

from __future__ import annotations

from typing import Any

from moldau.streams.columnar.kernels.jit import scanner


@scanner
def second_byte_range(lead: Any) -> Any:
    """Return the lowest and the highest byte that may follow the first byte of a UTF-8 sequence."""
    if lead == 0xE0:  # rejects overlong forms
        return 0xA0, 0xBF
    if lead == 0xF0:  # rejects overlong forms
        return 0x90, 0xBF
    if lead == 0xED:  # rejects surrogates
        return 0x80, 0x9F
    if lead == 0xF4:  # rejects values above U+10FFFF
        return 0x80, 0x8F
    return 0x80, 0xBF
