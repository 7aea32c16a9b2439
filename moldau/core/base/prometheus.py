"""Formats metrics in Prometheus' text format 0.0.4, for the broker, Connect, streams and the registry.

Source: https://prometheus.io/docs/instrumenting/exposition_formats/
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_LABEL_ESCAPES = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


class Metric(NamedTuple):
    """A metric family. `kind` is counter, gauge or histogram, and `labels` holds the label names of its samples."""

    name: str
    kind: str
    labels: tuple[str, ...]
    help: str

    def head(self) -> str:
        """Return the metric's HELP and TYPE lines."""
        return f"# HELP {self.name} {self.help}\n# TYPE {self.name} {self.kind}\n"

    def line(self, value: float, *labels: object) -> str:
        """Format one sample. `labels` holds the label values, in the order of their names."""
        return f"{self.name}{labelled(self.labels, labels)} {value}\n"

    def alone(self, value: float) -> str:
        """Format the header and the only sample of a metric that has no labels."""
        return f"{self.head()}{self.name} {value}\n"


def counter(name: str, help: str, labels: tuple[str, ...] = ()) -> Metric:
    return Metric(name, "counter", labels, help)


def gauge(name: str, help: str, labels: tuple[str, ...] = ()) -> Metric:
    return Metric(name, "gauge", labels, help)


def labelled(names: tuple[str, ...], values: tuple[object, ...]) -> str:
    """Format labels as in `{topic="t",partition="0"}`. Return "" if there are none."""
    if not names:
        return ""
    pairs = ",".join(f'{name}="{escaped(str(value))}"' for name, value in zip(names, values, strict=True))
    return f"{{{pairs}}}"


def escaped(text: str) -> str:
    """Escape a label value. Lone surrogates are replaced, because UTF-8 cannot encode them."""
    return text.translate(_LABEL_ESCAPES).encode("utf-8", "replace").decode()


class Sample(NamedTuple):
    labels: Mapping[str, str]
    value: float


class Gauges:
    """Gauges whose samples are read at each scrape."""

    def __init__(self) -> None:
        self._readers: dict[Metric, Callable[[], Iterator[Sample]]] = {}

    def add(self, metric: Metric, read: Callable[[], Iterator[Sample]]) -> None:
        self._readers[metric] = read

    def text(self) -> str:
        """Read all gauges and format them for Prometheus."""
        lines = []
        for metric, read in self._readers.items():
            lines.append(metric.head())
            lines += (metric.line(value, *(labels[name] for name in metric.labels)) for labels, value in read())
        return "".join(lines)

    def totals(self) -> str:
        """Format each gauge as the sum of its samples, without labels."""
        return "".join(metric.alone(sum(sample.value for sample in read())) for metric, read in self._readers.items())


class Histogram:
    """Counts integer durations by bucket and shows them in seconds; `per_s` is the number of units per second."""

    __slots__ = ("_bounds", "_counts", "_per_s", "_sum")

    def __init__(self, bounds: tuple[int, ...], per_s: int = 1000) -> None:
        self._bounds = bounds
        self._per_s = per_s
        self._counts = [0] * (len(bounds) + 1)
        self._sum = 0

    def add(self, value: int) -> None:
        self._counts[bisect_left(self._bounds, value)] += 1
        self._sum += value

    def text(self, metric: Metric) -> str:
        """Format the histogram's cumulative buckets, sum and count for Prometheus."""
        lines = [metric.head()]
        running = 0
        for bound, count in zip(self._bounds, self._counts, strict=False):
            running += count
            lines.append(f'{metric.name}_bucket{{le="{bound / self._per_s}"}} {running}\n')
        total = running + self._counts[-1]
        lines.append(f'{metric.name}_bucket{{le="+Inf"}} {total}\n')
        lines.append(f"{metric.name}_sum {self._sum / self._per_s}\n{metric.name}_count {total}\n")
        return "".join(lines)
