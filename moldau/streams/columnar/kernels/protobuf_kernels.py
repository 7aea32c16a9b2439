"""A Numba kernel that validates Protobuf messages and extracts their raw fields (the `streams-fast` extra).

It follows the rules of `protobuf_plan`. Every read is checked against the end of its message, and every step consumes
at least one byte.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.kernels.avro_kernels import is_utf8, little_endian, twos_complement, varint
from moldau.streams.columnar.kernels.jit import scanner, stack_numbers
from moldau.streams.columnar.projections.protobuf_plan import DELIMITED, FIXED32, FIXED64, MAX_DEPTH, VARINT, Check

_STACK_SIZE = 3 * MAX_DEPTH
_PREFIX_BYTES = 4  # Longer tags and lengths are left to the library, which has its own limits.


@scanner
def _raw_value(data: Any, at: int, end: int, wire_type: Any) -> Any:
    """Read a value. Return its bits or its start, and the next position, which is -1 if the value is invalid."""
    if wire_type in (FIXED32, FIXED64):
        size = 4 if wire_type == FIXED32 else 8
        return (little_endian(data, at, at + size), at + size) if size <= end - at else (0, -1)
    number, after = varint(data, at, end)
    if wire_type == VARINT:
        return number, after
    if wire_type != DELIMITED or not at < after <= at + _PREFIX_BYTES or number > end - after:
        return 0, -1
    return after, after + number


@scanner
def _find_rule(rules: Any, first: Any, rule: Any, tag: Any) -> Any:
    """Return a message's first rule whose tag is at least `tag`. `rule` is the rule that was found last."""
    if rules[rule, 0] > tag:  # Fields are usually written in the order of their tags.
        rule = first
    while rules[rule, 0] < tag:
        rule += 1
    return rule


@scanner
def _checked(data: Any, check: Any, a: Any, b: Any, number: Any, at: int) -> Any:
    """Apply a rule's check to a result of `_raw_value`. Return whether the value is valid, and the number to store."""
    is_valid = True
    if check == Check.RANGE.value:
        is_valid = a <= number <= b
    elif check == Check.TEXT.value:
        is_valid = is_utf8(data, number, at)
    elif check == Check.PACKED.value:
        while 0 <= number < at:
            _, number = _raw_value(data, number, at, a)
        is_valid = number == at
    elif check == Check.DIGITS.value:
        is_valid, number = twos_complement(data, number, at)
    elif check == Check.GIVE_UP.value:
        is_valid = False
    return is_valid, number


@scanner
def project(data: Any, begins: Any, sizes: Any, rules: Any, numbers: Any, lengths: Any, present: Any) -> int:
    """Store the fields of messages in zeroed `Cells`. Return the number of messages before the first unusual one."""
    outer = stack_numbers(_STACK_SIZE)  # for each enclosing message: its end, its first rule and its current rule
    for record in range(len(begins)):
        at = begins[record]
        end = at + sizes[record]
        first = rule = depth = np.int64(0)
        while at < end or depth:
            if at == end:
                depth -= 3
                end = outer[depth]
                first = outer[depth + 1]
                rule = outer[depth + 2]
                continue
            tag, at = varint(data, at, min(end, at + _PREFIX_BYTES))
            if at < 0 or tag < 8:
                return record
            number, at = _raw_value(data, at, end, tag & 7)
            if at < 0:
                return record
            rule = _find_rule(rules, first, rule, tag)
            if rules[rule, 0] != tag:
                continue
            check = rules[rule, 1]
            slot = rules[rule, 2]
            a = rules[rule, 3]
            b = rules[rule, 4]
            is_valid, number = _checked(data, check, a, b, number, at)
            if check == Check.MESSAGE.value:
                outer[depth] = end
                outer[depth + 1] = first
                outer[depth + 2] = rule
                depth += 3
                at, end = number, at
                first = rule = a
            # A field that occurs again replaces or extends the first. The library has the rules for that.
            if not is_valid or (slot >= 0 and present[slot, record]):
                return record
            if slot >= 0:
                numbers[slot, record] = number
                lengths[slot, record] = at - number
                present[slot, record] = True
    return len(begins)
