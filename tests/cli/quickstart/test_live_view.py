"""The live view as text."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.cli.quickstart import live_view
from moldau.cli.quickstart.line_counts import LineCounts, Severities
from moldau.cli.quickstart.live_view import LiveView

Draw = Callable[..., str]

# By source: its lines in the latest minute, and in all.
SOURCES = {
    "/var/log/syslog": ({"error": 2, "info": 1}, {"error": 5, "info": 1200}),
    "/var/log/dpkg.log": ({"plain": 1}, {"plain": 7}),
}


@pytest.fixture
def draw(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Draw:
    """The screen for a pipeline whose two latest samples, a second apart, differ by 100 read and 80 counted lines."""

    def screen(
        sources: dict[str, tuple[Severities, Severities]] = SOURCES,
        *,
        address: str = "127.0.0.1:9092",
        left_out: str = "",
        has_moved: bool = False,
        width: int = 130,
        height: int = 30,
    ) -> str:
        monkeypatch.setenv("COLUMNS", str(width))
        monkeypatch.setenv("LINES", str(height))
        counts = LineCounts(
            totals={source: in_all for source, (_, in_all) in sources.items()},
            minutes={source: {1: {"error": 9}, 2: in_minute} for source, (in_minute, _) in sources.items()},
        )
        pipeline: Any = SimpleNamespace(
            counts=counts, lock=nullcontext(), lag=lambda: 7, address=address, topic="logs", left_out=set(left_out)
        )
        clock = SimpleNamespace(strftime=live_view.time.strftime, localtime=live_view.time.localtime)
        monkeypatch.setattr(live_view, "time", clock)
        with closing(LiveView(pipeline, has_moved=has_moved)) as view:
            for now_s, read, counted in ((1.0, 12245, 0), (2.0, 12345, 80)):
                clock.monotonic = now_s.__float__
                pipeline.read = {"/a.log": read}
                counts.counted = counted
                view.refresh()
        return capsys.readouterr().out

    return screen


def test_it_shows_address_rate_lag_and_counts(draw: Draw) -> None:
    text = draw()
    assert "127.0.0.1:9092" in text
    assert "12,345 lines read  100/s in  80/s counted  lag 7" in text
    assert "/var/log/syslog" in text
    assert "2 / 5" in text
    assert "3 / 1,205" in text
    assert "left out" not in text


def test_it_says_what_to_try_next(draw: Draw, monkeypatch: pytest.MonkeyPatch) -> None:
    text = draw()
    assert "moldau consume logs -o -5 -f '%k %v\\n'" in text
    assert "follow the lines" in text
    assert " -b 127" not in text.replace("kcat -b", "")
    assert "moldau group describe quickstart -b 1 " in draw(address="127.0.0.1:1")
    assert "moldau group describe quickstart -b kafka:1 " in draw(address="kafka:1")
    monkeypatch.setattr(live_view, "activation_command", lambda: "source ~/moldau/bin/activate")
    assert "source ~/moldau/bin/activate" in draw()


MANY = {"critical": 4, "error": 12345, "warning": 77, "info": 123456, "debug": 5, "plain": 1234567}


@pytest.mark.parametrize("width", [60, 80, 100])
def test_a_narrow_terminal_keeps_the_sources_and_whole_commands(draw: Draw, width: int) -> None:
    sources = {"/var/log/apt/history.log": (MANY, MANY), f"/{'x' * 90}/app.log": ({}, {"info": 1})}
    text = draw(sources, address="127.0.0.1:34567", width=width)
    lines = text.splitlines()
    assert max(map(len, lines)) <= width
    assert any("log/apt/history.log  " in line and line.endswith("1,370,454") for line in lines)
    assert any(line.startswith("…") and "xxx/app.log " in line for line in lines)
    assert "ERROR" in text
    assert "moldau consume logs -o -5 -f '%k %v\\n' -b 34567 " in text


def test_it_fits_the_screen(draw: Draw) -> None:
    many = {f"/{number}": ({}, {"plain": number}) for number in range(1, 20)}
    text = draw(many, left_out="abc", has_moved=True, height=24)
    assert len(text.splitlines()) <= 24
    assert "/19" in text
    assert "/15" not in text
    assert "and 15 more" in text
    assert "3 files left out" in text
    assert "note the address" in text
    assert "1 file left out" in draw(left_out="a")
