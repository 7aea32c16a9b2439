"""Drawings and reports of a topology show every input of an operator."""

from __future__ import annotations

from datetime import timedelta

import pytest

from moldau.console.pages.programs import chains, origin
from moldau.streams import App, TestDriver, col
from moldau.streams.dsl.drawing import as_dot, as_mermaid, as_text
from moldau.streams.runtime.status import described


def program() -> App:
    app = App("shop")
    left = app.stream("a", value=str)
    right = app.stream("b", value=str)
    left.filter(col("value") > '"').merge(right, name="both").to("c")
    return app


def test_the_text_drawing_shows_branches_and_merges() -> None:
    text = as_text(program().plan())
    assert text.count("for both ──> [1]") == 2
    assert "[1] merge both\n│ (input 1: a)\n│ (input 2: b)\n" in text
    assert text.endswith("└─ write c")


def test_mermaid_and_dot_drawings_have_the_edges_of_the_plan() -> None:
    plan = program().plan()
    assert {"  n2 --> n3", "  n6 --> n3", '  n3["merge both"]'} <= set(as_mermaid(plan).splitlines())
    assert "#62; '#34;'" in as_mermaid(plan)
    assert {"  n2 -> n3;", "  n6 -> n3;"} <= set(as_dot(plan).splitlines())


def test_the_report_describes_operators_for_the_console() -> None:
    steps = described(program().plan()).steps
    assert (steps[3].kind, steps[3].name, steps[3].parent) == ("operator", "both", None)
    assert [origin(steps, at) for at in steps[3].inputs] == ["a", "b"]
    assert [len(chain.steps) for chain in chains(steps)] == [3, 2, 2]


@pytest.mark.old_defaults
def test_the_watermark_of_an_operator_is_that_of_its_slowest_input() -> None:
    app = program()
    driver = TestDriver(app, partitions=1, now_ms=int(timedelta(days=1).total_seconds() * 1000))
    driver.put("a", "x", key="k", at=5000)
    driver.put("b", "x", key="k", at=3000)
    driver.run()
    times = driver._engine.watermarks()
    assert [times.get(step.number) for step in app.plan().steps] == [5000, None, None, 3000, None, 3000, None]
