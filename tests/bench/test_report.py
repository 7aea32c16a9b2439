"""The figures in the docs are those of bench/results.json, with their targets."""

import json
from xml.etree import ElementTree

import pytest

from bench import report
from bench.figures import Better, Figure, Rounds


def result(row, moldau, peer, target=None, limit=None, **figure):
    figure = Figure(f"{row}: rate", "MB/s", "synced", Better.HIGHER, **figure)
    return Rounds(
        figure, [moldau], [peer], row=row, target=target, limit=limit, jit_cores=0.02, commit="0a1b2c3d"
    ).as_result()


def test_a_missed_target_is_shown_and_counted():
    text = report.all_figures([result("a", 1234, 1000, target=1.5), result("b", 3, 1, target=2), result("c", 1, 1)])
    assert text.startswith("1 of 2 targets are met.")
    assert "| `a` | rate | 1,230 MB/s | 1,000 MB/s | 1.23 | ≥ 1.5 | **no** | 0% | 2% | 1 |" in text
    assert "| `c` | rate | 1 MB/s | 1 MB/s | 1.00 |  |  |" in text


def test_the_page_shows_only_figures_with_a_target_and_marks_misses():
    text = report.page_figures([result("a", 1, 2, target=1.5), result("b", 3, 1, limit=4), result("c", 1, 1)])
    assert "| `a`: rate | 1 MB/s | 0.50 (0%) | ≥ 1.5 **missed** |" in text
    assert "| `b`: rate | 3 MB/s | 3.00 (0%) | Moldau < 4 MB/s |" in text
    assert "`c`" not in text


def test_the_command_prints_every_stored_figure(capsys):
    report.main(["--all"])
    assert capsys.readouterr().out.count("\n| `") == len(json.loads(report.RESULTS.read_text()))


def test_each_peer_has_its_table():
    text = report.all_figures([result("a", 2, 1), result("b", 2, 1, against="psql"), result("c-nodes-3", 2, 1)])
    titles = [line for line in text.splitlines() if line.startswith("#")]
    assert titles == ["### Peer: Apache Kafka, one node", "### Peer: psql", "### Peer: Apache Kafka, three nodes"]


def test_a_partial_run_replaces_only_its_figures():
    after = report.merged([result("a", 1, 1), result("b", 1, 1)], [result("c", 3, 1), result("a", 2, 1)])
    assert [(each["row"], each["moldau"]) for each in after] == [("a", 2), ("b", 1), ("c", 3)]


def test_a_page_without_markers_is_rejected():
    with pytest.raises(ValueError, match="markers"):
        report.with_figures("no figures here", "table")


def test_the_pages_show_the_stored_results():
    outdated = [path.name for path, text in report.pages().items() if path.read_text() != text]
    assert outdated == [], "run `python -m bench.report`"


def test_a_renamed_figure_does_not_outlive_its_row():
    old = {**result("a", 1, 1), "name": "a: speed"}
    assert [each["name"] for each in report.merged([old], [result("a", 2, 1)])] == ["a: rate"]


def test_the_chart_shows_half_the_time_like_twice_the_rate():
    results = [result("a", 2, 1), {**result("b", 1, 2), "better": "lower"}, result("c", 1, 2, against="<x> & y")]
    circles = ElementTree.fromstring(report.ratio_chart(results)).findall("{*}circle")
    x = {circle.findtext("{*}title"): int(circle.get("cx")) for circle in circles}
    assert x["a, rate: 2.00"] == x["b, rate: 2.00"] > x["c, rate: 0.50"]
