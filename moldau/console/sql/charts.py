"""Arranges a SQL result as a chart: lines for a time series, and bars for categories."""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import pairwise

from moldau.console.sql.messages import BarChart, Chart, ResultColumn

LINES_MAX = 8  # a chart has at most this many lines, one for each colour
LABELS_MAX = 2  # a result with more text columns than this gets no chart
CATEGORIES_MAX = 30
BAR_COLUMNS_MAX = 4
_LABEL_CHARACTERS_MAX = 80
_POSITIONS = ("_partition", "_offset")  # numeric columns that are not worth plotting


def chart_of(columns: Sequence[ResultColumn], rows: Sequence[Sequence[str | None]]) -> Chart | None:
    """Return a line chart of a SQL result, or None if the result is not a time series.

    The first time column is the x axis. Each numeric column gives one line for each combination of values in the text
    columns. There is no chart if a line would have two values at the same time, because it is unknown how they should
    be combined.
    """
    times, numbers, labels = _column_roles(columns)
    if times and _has_repeats(rows, [times[0], *labels]):
        numbers, labels = _with_integer_label(columns, numbers, labels)
    if not times or not numbers or len(labels) > LABELS_MAX:
        return None
    lines: dict[tuple[int, tuple[str | None, ...]], dict[float, float | None]] = {}
    for row in rows:
        if (time := _seconds(row[times[0]])) is None:
            continue
        for number in numbers:
            points = lines.setdefault((number, tuple(row[at] for at in labels)), {})
            if time in points:
                return None
            value = float(row[number] or "nan")
            points[time] = value if math.isfinite(value) else None
    if all(len(points) < 2 for points in lines.values()):
        return None

    def title(number: int, values: tuple[str | None, ...]) -> str:
        parts = [_label(value) for value in values]
        return " · ".join(parts if parts and len(numbers) == 1 else [*parts, columns[number].name])

    largest = sorted(lines, key=lambda line: -sum(abs(value or 0) for value in lines[line].values()))[:LINES_MAX]
    axis = _with_gaps(sorted({time for points in lines.values() for time in points}))
    return Chart(
        axis, [(title(*line), list(map(lines[line].get, axis))) for line in largest], len(lines) - len(largest)
    )


def bars_of(columns: Sequence[ResultColumn], rows: Sequence[Sequence[str | None]]) -> BarChart | None:
    """Return a bar chart of a SQL result that has numbers and one row for each category, or else None.

    A time after the first column only describes its category, as `max(time)` does, and is not drawn.
    """
    times, numbers, labels = _column_roles(columns)
    if not times and _has_repeats(rows, labels):
        numbers, labels = _with_integer_label(columns, numbers, labels)
    if 0 in times or not numbers or not 1 <= len(labels) <= LABELS_MAX:
        return None
    if len(rows) < 2 or _has_repeats(rows, labels):
        return None
    titles = [" · ".join(_label(row[at]) for at in labels) for row in rows[:CATEGORIES_MAX]]
    return BarChart(titles, numbers[:BAR_COLUMNS_MAX], len(numbers[BAR_COLUMNS_MAX:]))


def _column_roles(columns: Sequence[ResultColumn]) -> tuple[list[int], list[int], list[int]]:
    """Return the indexes of the time columns, of the numbers to draw, and of the other columns, which are labels."""
    times = [at for at, column in enumerate(columns) if _is_time(column.type)]
    numbers = [at for at, column in enumerate(columns) if column.is_number and column.name not in _POSITIONS]
    labels = [at for at in range(len(columns)) if at not in times and at not in numbers]
    return times, numbers, labels


def _has_repeats(rows: Sequence[Sequence[str | None]], key: Sequence[int]) -> bool:
    """Return whether two rows have the same values in the columns `key`."""
    return len({tuple(row[at] for at in key) for row in rows}) < len(rows)


def _with_integer_label(
    columns: Sequence[ResultColumn], numbers: list[int], labels: list[int]
) -> tuple[list[int], list[int]]:
    """Return the numbers and labels, with a first number that is an integer as a label, as in a count by status."""
    if len(numbers) > 1 and "INT" in columns[numbers[0]].type:
        return numbers[1:], sorted([*labels, numbers[0]])
    return numbers, labels


def _label(value: str | None) -> str:
    return "NULL" if value is None else value[:_LABEL_CHARACTERS_MAX] or "''"


def _with_gaps(times: list[float]) -> list[float]:
    """Return the times with an extra time inserted into each gap, so that the chart interrupts its lines there.

    For example, [0, 60, 240] becomes [0, 60, 120, 240]. Times that do not follow a regular step are returned unchanged.
    """
    distances = [round(later - time, 3) for time, later in pairwise(times)]
    step = min(distances)
    if step < 1 or any(distance % step for distance in distances):
        return times
    return sorted([*times, *(time + step for time, distance in zip(times, distances, strict=False) if distance > step)])


def _is_time(sql_type: str) -> bool:
    return sql_type.startswith(("TIMESTAMP", "DATE")) and not sql_type.endswith("]")


def _seconds(text: str | None) -> float | None:
    """Parse a SQL timestamp into epoch seconds.

    Return None for NULL, infinity, and years that Python cannot represent.
    """
    try:
        time = datetime.fromisoformat(text or "")
    except ValueError:
        return None
    return time.replace(tzinfo=time.tzinfo or UTC).timestamp()
