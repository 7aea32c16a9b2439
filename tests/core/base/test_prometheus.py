"""The text format, judged by Prometheus' own parser."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from moldau.core.base.prometheus import Gauges, Histogram, Metric, Sample, gauge, labelled
from tests.support.deploy.metrics_scrape import Samples

GAUGE = Metric("g", "gauge", ("a", "b"), "help, with \u00fcmlauts")


@settings(deadline=None)
@given(st.text(max_size=20), st.text(max_size=20), st.integers(-(2**53), 2**53) | st.floats(allow_nan=False))
def test_any_label_comes_back(first: str, second: str, value: float) -> None:
    (family,) = text_string_to_metric_families(GAUGE.head() + GAUGE.line(value, first, second))
    (sample,) = family.samples
    assert sample.labels == {"a": first, "b": second}
    assert sample.value == float(value)
    assert (family.type, family.documentation) == ("gauge", GAUGE.help)


def test_a_lone_surrogate_in_a_label_is_replaced() -> None:
    assert labelled(("a",), ("x\ud800y",)) == '{a="x?y"}'
    assert labelled((), ()) == ""


def test_a_metric_without_labels_is_rendered() -> None:
    assert Metric("c_total", "counter", (), "h").alone(3) == "# HELP c_total h\n# TYPE c_total counter\nc_total 3\n"


def test_gauges_are_read_at_each_scrape() -> None:
    samples: list[Sample] = []
    gauges = Gauges()
    gauges.add(gauge("lag", "Records behind.", ("topic", "task")), lambda: iter(samples))
    assert gauges.text() == "# HELP lag Records behind.\n# TYPE lag gauge\n"
    samples.append(Sample({"task": "0", "topic": 'a"b'}, 3))
    assert gauges.text().endswith('gauge\nlag{topic="a\\"b",task="0"} 3\n')


def test_a_histogram_is_rendered_in_seconds() -> None:
    histogram = Histogram((1, 10, 100))
    for value in (0, 1, 2, 10, 11, 5000):
        histogram.add(value)
    page = Samples(histogram.text(Metric("h", "histogram", (), "h")))
    assert page.kinds == {"h": "histogram"}
    assert [page.get("h_bucket", le=le) for le in ("0.001", "0.01", "0.1", "+Inf")] == [2, 4, 5, 6]
    assert page.get("h_count") == 6
    assert page.get("h_sum") == 5.024
