"""Decides whether a SQL result is a time series, and arranges its values as the lines of a chart."""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import pairwise

from moldau.console.sql.messages import Chart, ResultColumn

LINES_MAX = 8  # a chart has at most this many lines, one for each colour
LABELS_MAX = 2  # a result with more text columns than this gets no chart
_LABEL_CHARACTERS_MAX = 80
_POSITIONS = ("_partition", "_offset")  # numeric columns that are not worth plotting


def chart_of(columns: Sequence[ResultColumn], rows: Sequence[Sequence[str | None]]) -> Chart | None:
    """Return a line chart of a SQL result, or None if the result is not a time series.

    The first time column is the x axis. Each numeric column gives one line for each combination of values in the text
    columns. There is no chart if a line would have two values at the same time, because it is unknown how they should
    be combined.
    """
    times = [at for at, column in enumerate(columns) if _is_time(column.type)]
    numbers = [at for at, column in enumerate(columns) if column.is_number and column.name not in _POSITIONS]
    labels = [at for at in range(len(columns)) if at not in times and at not in numbers]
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
        parts = ["NULL" if value is None else value[:_LABEL_CHARACTERS_MAX] or "''" for value in values]
        return " · ".join(parts if parts and len(numbers) == 1 else [*parts, columns[number].name])

    largest = sorted(lines, key=lambda line: -sum(abs(value or 0) for value in lines[line].values()))[:LINES_MAX]
    axis = _with_gaps(sorted({time for points in lines.values() for time in points}))
    return Chart(
        axis, [(title(*line), list(map(lines[line].get, axis))) for line in largest], len(lines) - len(largest)
    )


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
