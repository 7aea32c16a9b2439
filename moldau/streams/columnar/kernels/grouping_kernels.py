"""Numba kernels that group rows without hashing, and find each group's minimum or maximum.

They use unsigned indexes, which spares Numba the test for a negative index.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.kernels.jit import scanner

_STEPS_PER_ROW = 4
_FIRST_STEPS = 256


@scanner
def number_by_slots(leads: Any, others: Any, slots: Any, earlier: Any, firsts: Any, numbers: Any) -> int:
    """Give each row a group number, by using its first key column as an array index.

    `leads` is the first key column, and `others` holds the other key columns. `numbers` receives each row's group, and
    `firsts` receives each group's first row. Return the number of groups, or -1 if too many groups have the same value
    in `leads`.

    Groups with the same value in `leads` form a linked list. `slots[value]` links to the newest group, and
    `earlier[group]` to the group before it. A link is a group number plus 1, and `slots` must be all zeros at the
    start.
    """
    count = steps = 0
    for row in range(len(leads)):
        lead = np.uint64(leads[row])
        link = np.int64(slots[lead])
        while link and len(others):
            first = np.uint64(firsts[np.uint64(link - 1)])
            column = 0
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
    """Store each group's largest or smallest value in `extremes`, and the first row with that value in `rows`.

    Both arrays must be initialized from the first row of each group.
    """
    for row in range(len(numbers)):
        group = np.uint64(numbers[row])
        value = values[row]
        if value > extremes[group] if is_max else value < extremes[group]:
            extremes[group] = value
            rows[group] = row
