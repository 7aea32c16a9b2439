"""The selection, order and counts of log lines."""

from collections import Counter
from random import Random

import pytest

from moldau.console.errors import PageError
from moldau.console.logs.histogram import BARS_MAX, LogHistogram
from moldau.console.logs.lines import TIME_MAX_MS
from moldau.console.logs.results import LogResults
from moldau.console.logs.selection import parse_selection
from tests.console.logs.test_lines import LINE, record_of

NOW_MS = 10_000


def results_of(lines: list[tuple[int, str]], **query: str) -> LogResults:
    results = LogResults(parse_selection(query, NOW_MS), 2, NOW_MS)
    for offset, (time, severity) in enumerate(lines):
        results.add([record_of(LINE | {"timestamp": time, "severity": severity}, offset)])
    return results


@pytest.mark.parametrize("span_ms", [1, 5000, 10**7, 10**10, TIME_MAX_MS])
def test_merged_bars_equal_a_direct_count(span_ms):
    random = Random(span_ms)
    lines = [(random.randint(0, int(span_ms ** (n / 300))), random.choice("ab")) for n in range(301)]
    histogram = LogHistogram()
    for time, severity in lines:
        histogram.add(time, severity)
    counted = {(bar.start_ms, name): count for bar in histogram.bars() for name, count in bar.counts.items()}
    assert counted == Counter((time - time % histogram.width_ms, severity) for time, severity in lines)
    assert len(histogram.bars()) <= BARS_MAX
    assert len(histogram.ticks()) >= 2


def test_the_range_excludes_its_end_and_the_legend_counts_unselected_severities():
    lines = [(999, "error"), (1000, "error"), (1500, "info"), (2000, "error")]
    results = results_of(lines, since="9s", until="1970-01-01 00:00:02", severity="error")
    assert [line.offset for line in results.lines] == [1]
    assert results.severities == {"error": 1, "info": 1}
    assert results.matched == sum(bar.total for bar in results.histogram.bars()) == 1


def test_pages_have_each_line_once_in_the_order_of_its_own_time():
    lines = [(time, "info") for time in (5, 9, 5, 1, 5, 0)]
    pages = [results_of(lines)]
    while pages[-1].next_page:
        pages.append(results_of(lines, before=pages[-1].next_page))
    assert [[line.offset for line in page.lines] for page in pages] == [[1, 4], [2, 0], [3, 5]]
    assert {page.matched for page in pages} == {6}


def test_a_followed_line_comes_first_even_if_its_time_is_old():
    results = results_of([(8000, "info"), (9000, "info")])
    results.add([record_of(LINE, 2)], is_live=True)
    assert [line.offset for line in results.lines] == [2, 1]


@pytest.mark.parametrize(
    "query", [{"since": "yesterday"}, {"since": "1s", "until": "2s"}, {"severity": "loud"}, {"before": "1:2"}]
)
def test_an_invalid_parameter_is_named(query):
    with pytest.raises(PageError, match=next(iter(query))):
        parse_selection(query, NOW_MS)
