"""Numba kernels that group rows without hashing, and reduce groups. Unsigned indexes save a test for each access."""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.jit import scanner

_STEPS_PER_ROW, _FIRST_STEPS = 4, 256


@scanner
def number_by_slots(leads: Any, others: Any, slots: Any, earlier: Any, firsts: Any, numbers: Any) -> int:
    """Fill the arrays of `Groups`, and return the count of groups, or -1 if too many groups share their leads.

    `leads` are indexes of `slots`, which has zeros. `others` has a row for each further column. The groups of a lead
    form a list from its slot through `earlier`, whose links are group numbers plus 1.
    """
    count = steps = 0
    for row in range(len(leads)):
        lead = np.uint64(leads[row])
        link = np.int64(slots[lead])
        while link and len(others):
            first, column = np.uint64(firsts[np.uint64(link - 1)]), 0
            while column < len(others) and others[column, first] == others[column, row]:
                column += 1
            if column == len(others):
                break
            link = np.int64(earlier[np.uint64(link - 1)])
            steps += 1
            if steps > _STEPS_PER_ROW * row + _FIRST_STEPS:
                return -1
        if not link:
            firsts[count], earlier[count] = row, slots[lead]
            count += 1
            slots[lead] = link = np.int64(count)
        numbers[row] = link - 1
    return count


@scanner
def find_extremes(numbers: Any, values: Any, is_max: bool, extremes: Any, rows: Any) -> None:
    """Find each group's extreme, and the first row that has it. `extremes` and `rows` start with its first row."""
    for row in range(len(numbers)):
        group, value = np.uint64(numbers[row]), values[row]
        if value > extremes[group] if is_max else value < extremes[group]:
            extremes[group], rows[group] = value, row
