"""The live view as text."""

from __future__ import annotations

import io
from contextlib import closing, nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from rich.console import Console

from moldau.cli.quickstart.line_counts import LineCounts
from moldau.cli.quickstart.live_view import LiveView, LiveViewState, SourceRow, render

ROWS = [
    SourceRow("/var/log/syslog", "11-24 14:49", {"error": 2, "info": 1}, {"error": 5, "info": 1200}),
    SourceRow("/var/log/dpkg.log", "11-24 14:00", {"plain": 1}, {"plain": 7}),
]


def picture(**given: Any) -> LiveViewState:
    facts: dict[str, Any] = {
        "address": "127.0.0.1:9092",
        "topic": "logs",
        "rows": ROWS,
        "lines_read": 12345,
        "read_rate": 99.6,
        "count_rate": 80.0,
        "lag": 7,
        "left_out": 0,
        "has_moved": False,
    }
    return LiveViewState(**{**facts, **given})


def shown(what: LiveViewState, rows: int = 10, width: int = 130) -> str:
    console = Console(file=io.StringIO(), width=width, force_terminal=False)
    console.print(render(what, rows, width))
    text: str = console.file.getvalue()  # type: ignore[attr-defined]
    return text


def test_it_shows_address_rate_lag_and_counts() -> None:
    text = shown(picture())
    assert "127.0.0.1:9092" in text
    assert "12,345 lines read  100/s in  80/s counted  lag 7" in text
    assert "/var/log/syslog" in text
    assert "2 / 5" in text
    assert "3 / 1,205" in text
    assert "left out" not in text


def test_it_says_what_to_try_next() -> None:
    text = shown(picture())
    assert "moldau consume logs -o -5 -f '%k %v\\n'" in text
    assert " -b 127" not in text.replace("kcat -b", "")
    assert "moldau group describe quickstart -b 1 " in shown(picture(address="127.0.0.1:1"))
    assert "moldau group describe quickstart -b kafka:1 " in shown(picture(address="kafka:1"))
    assert "source ~/moldau/bin/activate" in shown(picture(activation="source ~/moldau/bin/activate"))


MANY = {"critical": 4, "error": 12345, "warning": 77, "info": 123456, "debug": 5, "plain": 1234567}


@pytest.mark.parametrize("width", [60, 80, 100])
def test_a_narrow_terminal_keeps_the_sources_and_whole_commands(width: int) -> None:
    rows = [
        SourceRow("/var/log/apt/history.log", "11-24 14:49", MANY, MANY),
        SourceRow(f"/{'x' * 90}/app.log", "", {}, {"info": 1}),
    ]
    text = shown(picture(rows=rows, address="127.0.0.1:34567"), width=width)
    lines = text.splitlines()
    assert max(map(len, lines)) <= width
    assert any("log/apt/history.log  " in line for line in lines)
    assert any(line.startswith("…") and "xxx/app.log " in line for line in lines)
    assert "ERROR" in text
    assert "moldau consume logs -o -5 -f '%k %v\\n' -b 34567 " in text


def test_it_fits_the_screen() -> None:
    many = [SourceRow(f"/{number}", "11-24 14:49", {}, {"plain": number}) for number in range(1, 20)]
    text = shown(picture(rows=many, left_out=3, has_moved=True), 4)
    assert "/19" in text
    assert "/15" not in text
    assert "and 15 more" in text
    assert "3 files left out" in text
    assert "note the address" in text
    assert "1 file left out" in shown(picture(left_out=1))


def test_the_view_draws_the_counts_of_its_pipeline(capsys: pytest.CaptureFixture[str]) -> None:
    counts = LineCounts()
    counts.count(0, 0, ("/a.log", b"ERROR one", b"header", 0))
    facts = {"address": "kafka:1", "topic": "logs", "read": {"/a.log": 12345}, "left_out": {}}
    pipeline: Any = SimpleNamespace(counts=counts, lock=nullcontext(), lag=lambda: 7, **facts)
    with closing(LiveView(pipeline, has_moved=False)) as view:
        view.refresh()
    text = capsys.readouterr().out
    assert "12,345 lines read  0/s in  0/s counted  lag 7" in text
    assert "1 / 1" in text
