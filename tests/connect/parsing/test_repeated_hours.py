"""Local times in the hour that comes twice. Times are in minutes after the first 02:00 in Prague."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from moldau.connect.files.source import FileSource
from moldau.connect.listeners.syslog import SyslogSource
from moldau.connect.listeners.syslog_values import SyslogValues
from moldau.connect.parsing.values import CsvValueParser, ValueParser
from moldau.connect.testing import MemoryTopics
from moldau.connect.transforms.base import Record
from tests.support.apps.log_transforms import chain_of

ZONE = "Europe/Prague"
START_MS = int(datetime(2025, 10, 26, tzinfo=UTC).timestamp()) * 1000
NEXT_DAY = 24 * 60


def ms(minute: int) -> int:
    return START_MS + minute * 60_000


def local(minute: int, form: str = "%Y-%m-%d %H:%M:%S") -> str:
    return datetime.fromtimestamp(ms(minute) // 1000, ZoneInfo(ZONE)).strftime(form)


def source_of(settings: dict[str, str]) -> SyslogSource:
    return SyslogSource("logs", {"topic": "logs", "timezone": ZONE, **settings})


def minutes_of(parser: ValueParser, lines: Sequence[str], read: int = NEXT_DAY, file: str = "a") -> list[int]:
    return [(value["timestamp"] - START_MS) // 60_000 for value in parser.values(lines, {"file": file}, ms(read))]


@pytest.fixture
def parser() -> ValueParser:
    return source_of({"parser": "auto"}).value_parser(Counter())


@pytest.mark.parametrize(
    ("settings", "form"),
    [
        ({"parser": "auto"}, "%Y-%m-%d %H:%M:%S INFO tick"),
        ({"parser": "auto"}, "%Y-%m-%d %H:%M:%S %Z tick"),
        ({"parser": "nginx"}, "%Y/%m/%d %H:%M:%S [error] 1#1: tick"),
        ({"parser": "nginx"}, '::1 - - [%d/%b/%Y:%H:%M:%S %z] "GET / HTTP/1.1" 200 1 "-" "-"'),
        ({"parser": "json", "parser.timestamp.format": "dd.MM.yyyy HH:mm"}, '{"time":"%d.%m.%Y %H:%M"}'),
    ],
)
def test_times_that_step_back_are_in_the_second_hour(settings: dict[str, str], form: str) -> None:
    minutes = list(range(-20, 150, 10))
    parser = source_of(settings).value_parser(Counter())
    for _ in range(2):  # a file may be read again
        assert minutes_of(parser, [local(minute, form) for minute in minutes]) == minutes


def test_rows_under_a_header_step_back_too() -> None:
    parser = source_of({"parser": "csv", "parser.csv.columns": "time,id"}).value_parser(Counter())
    assert isinstance(parser, CsvValueParser)
    assert minutes_of(parser.with_header("time,id"), [f"{local(50)},1", f"{local(70)},2"]) == [50, 70]


def test_lines_may_be_slightly_out_of_order(parser: ValueParser) -> None:
    minutes = [30, 28, 59, 60, 58, 61, 90, 88]
    assert minutes_of(parser, list(map(local, minutes))) == minutes


def test_each_file_has_its_own_order(parser: ValueParser) -> None:
    assert minutes_of(parser, [local(50), local(70)]) == [50, 70]
    assert minutes_of(parser, [local(20)], file="b") == [20]
    assert minutes_of(parser, [local(80)]) == [80]


def test_the_clock_decides_for_live_lines(parser: ValueParser) -> None:
    assert [minutes_of(parser, [local(minute)], read=minute) for minute in (10, 100)] == [[10], [100]]
    assert minutes_of(parser, [local(70)], read=70, file="new") == [70]


def test_a_backlog_that_is_read_in_the_second_hour_keeps_its_times(parser: ValueParser) -> None:
    minutes = list(range(91))
    assert minutes_of(parser, list(map(local, minutes)), read=90) == minutes


def test_a_time_is_not_moved_into_the_future(parser: ValueParser) -> None:
    assert minutes_of(parser, [local(50), local(20)], read=51) == [50, 20]


@pytest.mark.parametrize("minute", [10, 70])
def test_the_time_of_the_envelope_decides(parser: ValueParser, minute: int) -> None:
    assert parser.value(local(minute), {}, ms(NEXT_DAY), ms(minute) + 20)["timestamp"] == ms(minute)


def test_a_batch_of_syslog_messages_keeps_its_order() -> None:
    source = source_of({})
    minutes = list(range(0, 120, 10))
    times = source.timestamp_parser(Counter())
    times._now_ms = lambda: ms(NEXT_DAY)
    syslog = SyslogValues(times, source.value_parser(Counter()), False, Counter())
    messages = [local(minute, "<14>%b %d %H:%M:%S web app: tick").encode() for minute in minutes]
    values = syslog.values(messages, {"sender": "::1"}, ms(NEXT_DAY))
    assert [value["timestamp"] for value in values] == list(map(ms, minutes))


def test_parse_follows_the_order_of_each_key() -> None:
    lines = [("a", 50), ("a", 70), ("b", 20), ("a", 80)]
    records = [Record("logs", local(minute), key) for key, minute in lines]
    result = chain_of("Parse", {"parser": "auto", "timezone": ZONE}).apply(records)
    assert [record.value["timestamp"] for record in result.records] == [ms(minute) for _, minute in lines]


@pytest.mark.parametrize("multiline", [{}, {"multiline.start": "^2"}, {"multiline.rules": "java"}])
def test_a_file_keeps_its_order_over_restarts_and_a_rotation(tmp_path: Path, multiline: dict[str, str]) -> None:
    log = tmp_path / "a.log"
    topics = MemoryTopics()
    minutes = [10, 50, 70, 80, 110]
    for minute in minutes:
        if minute == 110:
            log.rename(tmp_path / "a.log.1")
        with log.open("a") as file:
            file.write(f"{local(minute)} INFO tick\n")
        source = FileSource("c", {"file": str(log), "topic": "t", "parser": "auto", "timezone": ZONE, **multiline})
        source.once = True
        topics.run(source)
    assert [record.value["timestamp"] for record in topics.records] == list(map(ms, minutes))


@pytest.mark.parametrize("settings", [{"parser": "auto"}, {"parser": "regex", "parser.regex": "(?<time>.*)"}])
def test_times_that_only_their_order_decides_are_warned_of_and_counted(
    settings: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    counts = Counter[str]()
    parser = source_of(settings).value_parser(counts)
    minutes_of(parser, [local(-10), local(10), local(40)], read=40)
    minutes_of(parser, [local(100), local(100)], read=100)
    parser.value(local(70), {}, ms(NEXT_DAY), ms(70))
    assert (counts["ambiguous_times"], caplog.text) == (0, "")
    minutes_of(parser, [local(50), local(80), local(20), local(130)], read=130)
    assert (counts["ambiguous_times"], caplog.text.count("may be wrong by an hour")) == (3, 1)


def test_a_late_time_without_an_earlier_one_is_warned_of(parser: ValueParser, caplog: pytest.LogCaptureFixture) -> None:
    minutes_of(parser, [local(70)], read=70, file="live")
    assert not caplog.text
    minutes_of(parser, [local(70), local(80)])
    minutes_of(parser, [local(70)], file="b")
    assert caplog.text.count("may be wrong by an hour") == 1
    assert "a line from a is" in caplog.text
