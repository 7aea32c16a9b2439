"""Numba kernels that read Avro values into columns (the `streams-fast` extra).

They run the instructions of `avro_plan`. Every read is checked against the end of its value, and the work for a value
is bounded by its length. The Protobuf kernel shares the readers of numbers and text.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.kernels.jit import byte_at, copy_bytes, rarely, scanner, stack_numbers, word_at
from moldau.streams.columnar.kernels.utf8 import second_byte_range
from moldau.streams.columnar.projections.avro_plan import MAX_DEPTH, AvroOp

_HIGH_BITS = np.uint64(0x8080_8080_8080_8080)
_UUID_LENGTH = 36
_DECIMAL_BYTES = 16


@scanner
def varint(data: Any, at: int, end: int) -> Any:
    """Read the bits of a varint, and return them with the next position. The position is -1 if it is invalid."""
    value = shift = np.int64(0)
    while at < end:
        octet = byte_at(data, at)
        at += 1
        if shift == 63 and octet > 1:
            break
        value |= (octet & 0x7F) << shift
        if octet < 0x80:
            return value, at
        shift += 7
    return np.int64(0), -1


@scanner
def _long(data: Any, at: int, end: int) -> Any:
    """Read a zigzag varint, and return it with the next position. The position is -1 if the varint is invalid."""
    bits, at = varint(data, at, end)
    return np.int64(np.uint64(bits) >> np.uint64(1)) ^ -(bits & 1), at


@scanner
def little_endian(data: Any, at: int, end: int) -> Any:
    bits = 0
    for index in range(end - at):
        bits |= byte_at(data, at + index) << 8 * index
    return bits


@scanner
def twos_complement(data: Any, at: int, end: int) -> Any:
    """Read a big-endian integer. Return whether it fits 64 bits, and its value."""
    number = -(byte_at(data, at) >> 7) if at < end else 0
    for index in range(at, end):
        if not -(1 << 55) <= number < 1 << 55:
            return False, 0
        number = number << 8 | byte_at(data, index)
    return end - at <= _DECIMAL_BYTES, number


@scanner
def is_utf8(data: Any, at: int, end: int) -> bool:
    """Return whether `data[at:end]` is valid UTF-8. Like Python, reject overlong forms and surrogates."""
    while at < end and at + 8 <= len(data):  # Skip ASCII a word at a time. The shift drops the bytes after the end.
        if (word_at(data, at) & _HIGH_BITS) << np.uint64(8 * max(at + 8 - end, 0)):
            break
        at += 8
    while at < end:
        first = data[at]
        at += 1
        if first < 0x80:
            continue
        more = 1 + (first >= 0xE0) + (first >= 0xF0)
        if first < 0xC2 or first > 0xF4 or more > end - at:
            return False
        least, most = second_byte_range(first)
        for _ in range(more):
            if not least <= data[at] <= most:
                return False
            least = 0x80
            most = 0xBF
            at += 1
    return True


@scanner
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


@scanner
def _integer(data: Any, at: int, end: int, op: Any, least: Any, most: Any, divisor: Any) -> Any:
    """Run INTEGER or INTEGER_AS_REAL. Return the number and the next position, which is -1 if the value is invalid."""
    number, at = _long(data, at, end)
    if at < 0 or not least <= number <= most:
        return 0, -1
    if op == AvroOp.INTEGER_AS_REAL.value:
        number = np.float64(number).view(np.int64)
    elif divisor != 1:
        number = number // divisor if divisor > 0 else number * -divisor
    return number, at


@scanner
def _string(data: Any, at: int, end: int, op: Any, shortest: Any, longest: Any) -> Any:
    """Run TEXT, UUID or BYTES. Return the start, the length and the next position, which is -1 if they are invalid."""
    length, start = _long(data, at, end)
    if start < 0 or not 0 <= length <= end - start:
        return 0, 0, -1
    at = start + length
    if op == AvroOp.TEXT.value:
        is_valid = is_utf8(data, start, at)
    elif op == AvroOp.UUID.value:
        is_valid = _is_uuid(data, start, at)
    else:
        is_valid = shortest <= length <= longest
    if not is_valid:
        return 0, 0, -1
    return start, length, at


@scanner
def _real(data: Any, at: int, end: int, size: Any) -> Any:
    """Read a float of `size` bytes. Return its bits as a double, and the next position, or -1 if it is too short."""
    if size > end - at:
        return 0, -1
    bits = little_endian(data, at, at + size)
    if size == 4:
        bits = np.float64(np.uint32(bits).view(np.float32)).view(np.int64)
    return bits, at + size


@scanner
def _next_item(data: Any, at: int, end: int, left: Any, depth: Any, items: Any) -> Any:
    """Advance to the next item of the array or map at `depth`. `items` is the number of items that are still allowed.

    Return whether there is an item, the new value of `items`, and the next position, which is -1 for an invalid block.
    """
    if left[depth] == 0:
        count, at = _long(data, at, end)
        if at >= 0 and count < 0:  # A negative count is followed by the block's size.
            count = -count
            _, at = _long(data, at, end)
        if at < 0 or not 0 <= count <= items:
            return False, items, -1
        left[depth] = count
        items = items - count
    if left[depth] == 0:
        return False, items, at
    left[depth] -= 1
    return True, items, at


@scanner
def project(data: Any, begins: Any, sizes: Any, instructions: Any, numbers: Any, lengths: Any, present: Any) -> int:
    """Decode Avro values into zeroed `Cells`. Return the number of values before the first that may be invalid."""
    # This is one loop with a branch for each operation. Folding the checks into fewer branches made it slower.
    left = stack_numbers(MAX_DEPTH)  # items in the current block of each open array or map
    for depth in range(MAX_DEPTH):
        left[depth] = 0
    for record in range(len(begins)):
        at = begins[record]
        end = at + sizes[record]
        step = 0
        items = sizes[record]  # To bound the work, allow at most one array or map item per byte.
        while True:
            row = np.uint64(step)  # An unsigned index spares the test for a negative one.
            op = instructions[row, 0]
            column = instructions[row, 1]
            a = instructions[row, 2]
            b = instructions[row, 3]
            c = instructions[row, 4]
            step += 1
            number = np.int64(0)
            length = np.int64(0)
            if op == AvroOp.END.value:
                break
            if op == AvroOp.INTEGER.value or op == AvroOp.INTEGER_AS_REAL.value:
                number, at = _integer(data, at, end, op, a, b, c)
            elif op == AvroOp.TEXT.value or op == AvroOp.UUID.value or op == AvroOp.BYTES.value:
                number, length, at = _string(data, at, end, op, a, b)
            elif op == AvroOp.JUMP.value:
                step = a
            elif op == AvroOp.BRANCH.value:
                number, at = _long(data, at, end)
                if not 0 <= number < a:
                    return record
                step += number
            elif op == AvroOp.REAL.value:
                number, at = _real(data, at, end, a)
            elif op == AvroOp.BOOLEAN.value:
                if at == end or data[at] > 1:
                    return record
                number = np.int64(data[at])
                at = at + 1
            elif op == AvroOp.FIXED.value:
                if a > end - at:
                    return record
                number = at
                length = a
                at = at + a
            elif op == AvroOp.ITEM.value:
                has_item, items, at = _next_item(data, at, end, left, a, items)
                step = step if has_item else b
            elif op == AvroOp.DECIMAL.value:
                start = numbers[column, record]
                is_valid, number = twos_complement(data, start, start + lengths[column, record])
                if not is_valid:
                    return record
                length = a
            elif op == AvroOp.CONSTANT.value:
                number = a
                length = b
            elif op != AvroOp.NULL.value:
                return record
            if rarely(at < 0):
                return record
            if column >= 0:
                numbers[column, record] = number
                lengths[column, record] = length
                present[column, record] = op != AvroOp.NULL.value
        if at != end:
            return record
    return len(begins)


@scanner
def gather(data: Any, constants: Any, starts: Any, lengths: Any, texts: Any, text_ends: Any) -> None:
    """Copy a column's strings into one contiguous buffer. A negative start points into `constants`."""
    to = 0
    for record in range(len(starts)):
        start = starts[record]
        if start >= 0:
            copy_bytes(data, start, texts, to, lengths[record])
        else:
            copy_bytes(constants, -1 - start, texts, to, lengths[record])
        to += lengths[record]
        text_ends[record + 1] = to


@scanner
def starts_with(data: Any, begins: Any, sizes: Any, prefix: Any, flags: Any) -> None:
    """Set a flag for each value that starts with `prefix`, and clear the others."""
    for record in range(len(begins)):
        equal = 0
        while equal < min(len(prefix), sizes[record]) and byte_at(data, begins[record] + equal) == byte_at(
            prefix, equal
        ):
            equal += 1
        flags[record] = equal == len(prefix)
