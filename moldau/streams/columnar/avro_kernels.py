"""Numba kernels that read Avro values in Confluent's wire format into columns (the `streams-fast` extra).

They run the instructions of `avro_plan`. Every read is checked against the end of its value, and the work for a value
is bounded by its length.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.avro_plan import MAX_DEPTH, AvroOp
from moldau.streams.columnar.jit import kernel

DONE, FAILED = -1, -2

_HEADER = 5
_UUID_LENGTH = 36


@kernel
def _long(data: Any, at: int, end: int) -> Any:
    """Read a zigzag varint, and return it with the next position. The position is -1 if the varint is invalid."""
    value, shift = np.uint64(0), np.uint64(0)
    while at < end:
        octet = data[at]
        at += 1
        if shift == 63 and octet > 1:
            break
        value |= np.uint64(octet & 0x7F) << shift
        if octet < 0x80:
            return np.int64(value >> np.uint64(1)) ^ -np.int64(value & np.uint64(1)), at
        shift += np.uint64(7)
    return np.int64(0), -1


@kernel
def _is_utf8(data: Any, at: int, end: int) -> bool:
    """Return whether `data[at:end]` is valid UTF-8. Like Python, reject overlong forms and surrogates."""
    while at < end:
        first = data[at]
        at += 1
        if first < 0x80:
            continue
        more = 1 if first < 0xE0 else 2 if first < 0xF0 else 3
        if first < 0xC2 or first > 0xF4 or more > end - at:
            return False
        least = 0xA0 if first == 0xE0 else 0x90 if first == 0xF0 else 0x80
        most = 0x9F if first == 0xED else 0x8F if first == 0xF4 else 0xBF
        for _ in range(more):
            if not least <= data[at] <= most:
                return False
            least, most = 0x80, 0xBF
            at += 1
    return True


@kernel
def _is_uuid(data: Any, at: int, end: int) -> bool:
    if end - at != _UUID_LENGTH:
        return False
    for index in range(_UUID_LENGTH):
        octet = data[at + index]
        if 8 <= index <= 23 and index % 5 == 3:
            if octet != 0x2D:
                return False
        elif not (0x30 <= octet <= 0x39 or 0x61 <= octet <= 0x66):
            return False
    return True


@kernel
def project(
    data: Any,  # the Avro values, each followed by a separator byte
    ends: Any,  # 0, then the position after each separator
    ids: Any,  # the schema ids that have instructions
    entries: Any,  # the first instruction for each id
    instructions: Any,
    numbers: Any,  # [column, record]: an integer, the bits of a double, or where a string starts
    lengths: Any,  # [column, record]: the length of a string
    present: Any,
) -> int:
    """Decode Avro values into columns by running the instructions of their schemas.

    Return DONE, FAILED if a value may be invalid, or the id of a schema that has no instructions yet.
    """
    left = np.zeros(MAX_DEPTH, np.int64)  # items in the current block of each open array or map
    known, entry = -1, 0
    for record in range(len(ends) - 1):
        at, end = ends[record], ends[record + 1] - 1
        if end - at < _HEADER or data[at] != 0:
            return FAILED
        schema_id = 0
        for index in range(1, _HEADER):
            schema_id = schema_id << 8 | data[at + index]
        if schema_id != known:
            for index in range(len(ids)):
                if ids[index] == schema_id:
                    known, entry = schema_id, entries[index]
            if schema_id != known:
                return schema_id
        at += _HEADER
        step, items = entry, end - at  # To bound the work, allow at most one array or map item per byte.
        while True:
            op, column = instructions[step, 0], instructions[step, 1]
            a, b, c = instructions[step, 2], instructions[step, 3], instructions[step, 4]
            step += 1
            number, length = np.int64(0), np.int64(0)
            if op == AvroOp.END.value:
                break
            if op == AvroOp.INTEGER.value or op == AvroOp.INTEGER_AS_REAL.value:
                number, at = _long(data, at, end)
                if at < 0 or not a <= number <= b:
                    return FAILED
                if op == AvroOp.INTEGER_AS_REAL.value:
                    number = np.float64(number).view(np.int64)
                elif c != 1:
                    number = number // c if c > 0 else number * -c
            elif op == AvroOp.TEXT.value or op == AvroOp.UUID.value or op == AvroOp.BYTES.value:
                length, at = _long(data, at, end)
                if at < 0 or not 0 <= length <= end - at:
                    return FAILED
                number, at = at, at + length
                if op == AvroOp.TEXT.value:
                    is_valid = _is_utf8(data, number, at)
                else:
                    is_valid = _is_uuid(data, number, at) if op == AvroOp.UUID.value else a <= length <= b
                if not is_valid:
                    return FAILED
            elif op == AvroOp.JUMP.value:
                step = a
            elif op == AvroOp.BRANCH.value:
                number, at = _long(data, at, end)
                if at < 0 or not 0 <= number < a:
                    return FAILED
                step += number
            elif op == AvroOp.REAL.value:
                if a > end - at:
                    return FAILED
                for index in range(a):
                    number |= np.int64(data[at + index]) << 8 * index
                if a == 4:
                    number = np.float64(np.uint32(number).view(np.float32)).view(np.int64)
                at += a
            elif op == AvroOp.BOOLEAN.value:
                if at == end or data[at] > 1:
                    return FAILED
                number, at = np.int64(data[at]), at + 1
            elif op == AvroOp.FIXED.value:
                if a > end - at:
                    return FAILED
                number, length, at = at, a, at + a
            elif op == AvroOp.ITEM.value:
                if left[a] == 0:
                    number, at = _long(data, at, end)
                    if at >= 0 and number < 0:  # A negative count is followed by the block's size.
                        number = -number
                        _, at = _long(data, at, end)
                    if at < 0 or not 0 <= number <= items:
                        return FAILED
                    left[a], items = number, items - number
                if left[a] == 0:
                    step = b
                else:
                    left[a] -= 1
            elif op == AvroOp.CONSTANT.value:
                number, length = a, b
            elif op != AvroOp.NULL.value:
                return FAILED
            if column >= 0:
                numbers[column, record] = number
                lengths[column, record] = length
                present[column, record] = op != AvroOp.NULL.value
        if at != end:
            return FAILED
    return DONE


@kernel
def gather(data: Any, constants: Any, starts: Any, lengths: Any, texts: Any, text_ends: Any) -> None:
    """Copy a column's strings into one contiguous buffer. A negative start points into `constants`."""
    to = 0
    for record in range(len(starts)):
        start = starts[record]
        for index in range(lengths[record]):
            texts[to] = data[start + index] if start >= 0 else constants[index - start - 1]
            to += 1
        text_ends[record + 1] = to
