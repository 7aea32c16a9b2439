"""Keeps the measurements of a run, in memory and in a CSV file that can be read during the run."""

from __future__ import annotations

import csv
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from statistics import median

from tests.support.soak.usage import Measure, Series


class Samples:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._points: dict[Series, list[tuple[float, float]]] = defaultdict(list)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("second,subject,measure,value\n")

    def add(self, second: float, values: Mapping[Series, float]) -> None:
        with self._path.open("a") as file:
            writer = csv.writer(file, lineterminator="\n")
            for (subject, measure), value in values.items():
                self._points[subject, measure].append((second, value))
                writer.writerow([round(second, 1), subject, measure, round(value, 2)])

    def between(self, start_s: float, end_s: float) -> dict[Series, list[float]]:
        """Return the values of each series in a span of time."""
        return {
            series: [value for second, value in points if start_s <= second <= end_s]
            for series, points in sorted(self._points.items())
        }

    def quarters(self, end_s: float) -> str:
        """Return a line for each subject, with its medians in the first and in the last quarter of the run."""
        first = self.between(0, end_s / 4)
        last = self.between(end_s * 3 / 4, end_s)
        cells = defaultdict(list)
        for series in first:
            subject, measure = series
            if measure is not Measure.CPU:
                cells[subject].append(f"{measure} {_median_text(first[series])} -> {_median_text(last[series])}")
        return "\n".join(f"{subject:48} {', '.join(texts)}" for subject, texts in cells.items())


def _median_text(values: list[float]) -> str:
    return f"{round(median(values), 1):g}" if values else "none"
