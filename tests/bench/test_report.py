"""The figures in the docs are those of bench/results.json, with their targets."""

import json
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from bench import questions, report
from bench.__main__ import rows_by_start
from bench.figures import Better, Figure, Rounds


def result(row, moldau, peer, target=None, limit=None, **figure):
    figure = Figure(f"{row}: rate", "MB/s", "synced", Better.HIGHER, **figure)
    return Rounds(
        figure, [moldau], [peer], row=row, target=target, limit=limit, jit_cores=0.02, commit="0a1b2c3d"
    ).as_result()


def nexmark(name, moldau):
    rounds = questions.empty_rounds("streams-nexmark", Figure(f"x: {name}", "MB/s", "synced", Better.HIGHER, "Flink"))
    return replace(rounds, moldau=[moldau], peer=[1], commit="0a1b2c3d").as_result()


def test_the_list_of_all_figures_shows_a_missed_target():
    text = report.all_figures([result("a", 1234, 1000, target=1.5), result("b", 3, 1, limit=4), result("c", 1, 1)])
    assert "| `a` | rate | 1,230 MB/s | 1,000 MB/s | 1.23 (0%) | ≥ 1.5 **missed** | 2% | 1 |" in text
    assert "| 3.00 (0%) | < 4 MB/s |" in text
    assert "| `c` | rate | 1 MB/s | 1 MB/s | 1.00 (0%) |  |" in text


def test_the_page_shows_the_worst_figure_of_each_question():
    results = [nexmark("q3", 9), nexmark("q5", 3), nexmark("q7", 5), nexmark("geometric mean", 8), nexmark("other", 1)]
    text = report.page_figures(report.answers(results))
    assert "1 of 2 targets are met, measured at 0a1b2c3d." in text
    assert "worst query<br>`streams-nexmark` | 3 MB/s | Flink | 3.00 (0%) | ≥ 4 **missed** |" in text
    assert "| 8.00 (0%) | ≥ 7 |" in text


def test_the_parts_of_a_question_are_judged_by_their_own_targets():
    def live(name, moldau):
        rounds = questions.empty_rounds("live-pathway-join-12", Figure(f"SQL {name}", "ms", "synced"))
        return replace(rounds, moldau=[moldau], peer=[1]).as_result()

    (worst,) = report.answers([live("p99", 1.9), live("p50", 1.6)]).values()
    assert (worst["name"], worst["met"]) == ("SQL p50", False)


def test_at_most_35_questions_each_have_a_row_that_measures_them():
    figures = [(row.name, figure.name) for rows in rows_by_start().values() for row in rows for figure in row.figures]
    assert len(set(questions.QUESTIONS)) == len(questions.QUESTIONS) <= 35
    for question in questions.QUESTIONS:
        assert {row for row, name in figures if question.is_answered_by(row, name)} == set(question.rows), question


def test_every_question_has_a_stored_figure_and_all_come_from_one_commit():
    results = json.loads(report.RESULTS.read_text())
    assert tuple(report.answers(results)) == questions.QUESTIONS
    assert {result["row"] for result in results} == questions.MAIN_ROWS
    assert len({result["commit"] for result in results}) == 1, "run python -m bench --save --outdated"


def test_the_readme_shows_the_worst_figure_of_a_headline_on_its_side():
    slower = {**result("views-orders", 1, 2), "name": "x: SQL changes"}
    faster = {**result("views-orders", 3, 2), "name": "x: SQL snapshot"}
    ahead, behind = report.headlines([faster, slower, result("connect-sql", 5, 4)]).split("\n\n")
    assert ahead.splitlines()[2:] == ["| SQL sink | 5 MB/s | 4 MB/s | Apache Kafka | `connect-sql` |"]
    assert "| 1 MB/s | 2 MB/s | Apache Kafka | `views-orders` |" in behind


def test_every_headline_has_a_stored_figure():
    results = json.loads(report.RESULTS.read_text())
    for headline in questions.HEADLINES:
        assert any(headline.matches(result["row"], result["name"]) for result in results), headline


def test_the_readme_names_every_product_that_beats_moldau_in_a_question():
    results = json.loads(report.RESULTS.read_text())
    compared = [result for result in results if result["target"] is not None]
    winners = {result["against"] for result in compared if report.advantage(result) < 1}
    baselines = {"importing its libraries", "only the view that changes", "the same on one partition", "the plain job"}
    products = {winner for winner in winners - baselines if "Moldau" not in winner}
    _, behind = report.headlines(results).split("\n\n")
    assert {product for product in products if product not in behind} == set()


def test_the_command_prints_every_stored_figure(capsys):
    report.main(["--all"])
    assert capsys.readouterr().out.count("\n| `") == len(json.loads(report.RESULTS.read_text()))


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
    results = [result("a", 2, 1), {**result("b", 1, 2), "better": "lower"}, result("<x> & y", 1, 2)]
    chart = report.ratio_chart({questions.Question(figure["row"], "", ""): figure for figure in results})
    *_, rate, time, slower = (int(bar.get("x2")) for bar in ElementTree.fromstring(chart).findall("{*}line"))
    assert rate == time > slower
