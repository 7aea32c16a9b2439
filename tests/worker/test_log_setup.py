"""The log of a part: its formats and levels, the user's own setup, and parsing by the file source."""

import json
import logging
import re
import sys
from decimal import Decimal

import pytest
from opentelemetry.sdk.trace import TracerProvider

from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from moldau.core.base.errors import ConfigError
from moldau.worker.command_messages import as_log_line, as_plain_lines
from moldau.worker.log_setup import set_up_fallback, set_up_library_fallback, set_up_logging


@pytest.fixture
def fresh(monkeypatch):
    """Return a function that gives the test the loggers of a new process, and sets the two variables."""

    def fresh(form="", level=""):
        root = logging.RootLogger(logging.WARNING)
        monkeypatch.setattr(logging, "root", root)
        monkeypatch.setattr(logging.Logger, "manager", logging.Manager(root))
        monkeypatch.setattr(logging, "lastResort", logging.lastResort)
        monkeypatch.setenv("MOLDAU_LOG_FORMAT", form)
        monkeypatch.setenv("MOLDAU_LOG_LEVEL", level)

    yield fresh
    logging.captureWarnings(False)


@pytest.mark.parametrize(
    ("level", "expected"),
    [
        ("", {"moldau.a": "WARN", "moldau.progress": "INFO", "shop": "WARN", "noisy": "WARN"}),
        ("debug", {"moldau.a": "DEBUG", "moldau.progress": "DEBUG", "shop": "INFO", "noisy": "DEBUG"}),
        ("ERROR", {"shop": "WARN", "noisy": "WARN"}),
    ],
)
def test_the_lowest_level_of_each_logger(fresh, capsys, level, expected):
    fresh(level=level)
    logging.getLogger("noisy").setLevel(logging.DEBUG)
    set_up_logging("moldau.progress")
    for number in (logging.WARNING, logging.INFO, logging.DEBUG):
        for name in ("moldau.a", "moldau.progress", "shop", "noisy"):
            logging.getLogger(name).log(number, "text")
    lines = re.findall(r"\d\d:\d\d:\d\d,\d+ (\w+) (\S+): text", capsys.readouterr().err)
    assert {name: level for level, name in lines} == expected


@pytest.mark.parametrize("set_up", [set_up_fallback, set_up_library_fallback, set_up_logging])
@pytest.mark.parametrize("form", ["", "json"])
def test_a_high_level_does_not_hide_a_programs_warnings(fresh, capsys, set_up, form):
    fresh(form, "FATAL")
    set_up()
    logging.getLogger("shop").warning("suspicious")
    assert "suspicious" in capsys.readouterr().err


@pytest.mark.parametrize("level", ["INFO", "WARN", "ERROR"])
def test_the_level_does_not_hide_records_from_a_programs_handler(fresh, capsys, level):
    fresh(level=level)
    logging.root.setLevel(logging.DEBUG)
    logging.getLogger("shop").addHandler(logging.StreamHandler())
    set_up_logging()
    logging.getLogger("shop").debug("detail")
    assert capsys.readouterr().err == "detail\n"


@pytest.mark.parametrize("is_late", [False, True])
def test_the_users_setup_wins(fresh, capsys, is_late):
    fresh()
    if is_late:
        set_up_logging()
    else:
        fresh("json", "INFO")
    logging.basicConfig(format="own %(message)s")
    set_up_logging("moldau.a")
    logging.getLogger("moldau.a").info("hidden")
    logging.getLogger("moldau.a").warning("shown")
    assert capsys.readouterr() == ("", "own shown\n")


def test_json_has_the_current_span_and_survives_the_root_functions(fresh, capsys):
    fresh("json")
    set_up_logging()
    set_up_logging()
    with TracerProvider().get_tracer("shop").start_as_current_span("pay") as span:
        logging.getLogger("shop").warning("inside")
    logging.warning("outside")
    inside, outside = map(json.loads, capsys.readouterr().err.splitlines())
    assert int(inside["trace_id"], 16) == span.context.trace_id
    assert int(inside["span_id"], 16) == span.context.span_id
    assert list(outside) == ["time", "level", "logger", "message"]


def test_json_has_the_extra_values(fresh, capsys):
    fresh("json")
    set_up_logging()
    extra = {"order": 7, "prices": [Decimal("1.10")], "level": "gold", "ratio": float("nan")}
    logging.getLogger("shop").warning("late", extra=extra)
    line = json.loads(capsys.readouterr().err)
    assert (line["level"], line["extra_level"]) == ("WARN", "gold")
    assert (line["order"], line["prices"], line["ratio"]) == (7, ["1.10"], "nan")


@pytest.mark.parametrize(("form", "start"), [("json", "{"), ("", "failed"), ("xml", "failed")])
def test_a_users_program_gets_the_format_only_on_request(fresh, capsys, monkeypatch, form, start):
    fresh(form)
    monkeypatch.setattr(logging, "lastResort", logging.StreamHandler())
    logging.lastResort.setLevel(logging.WARNING)
    set_up_library_fallback()
    logging.getLogger("shop").error("failed")
    assert capsys.readouterr().err.startswith(start)


@pytest.mark.parametrize(
    ("form", "own_setup", "expected"),
    [
        ("json", lambda: None, ["info", "warning"]),
        ("", lambda: None, ["warning"]),
        ("json", logging.basicConfig, ["warning"]),
        ("json", lambda: logging.root.setLevel(logging.ERROR), []),
    ],
)
def test_a_users_program_gets_the_level_unless_it_has_its_own(fresh, capsys, form, own_setup, expected):
    fresh(form, "DEBUG")
    own_setup()
    set_up_library_fallback()
    for name in ("debug", "info", "warning"):
        getattr(logging.getLogger("shop"), name)(name)
    assert re.findall("debug|info|warning", capsys.readouterr().err) == expected


@pytest.mark.parametrize(("form", "level"), [("xml", ""), ("", "loud")])
def test_an_unknown_value_is_rejected(fresh, form, level):
    fresh(form, level)
    with pytest.raises(ConfigError, match=r"MOLDAU_LOG_\w+ must be"):
        set_up_logging()


@pytest.mark.parametrize("form", ["console", "json"])
def test_messages_convert_to_log_lines_and_back(form):
    for text in ("error: 100%s\nmore", "warning: žluť", "hint: {}", ""):
        lines = as_log_line(text, form).splitlines()
        assert [plain for line in lines for plain in as_plain_lines(line)] == text.split("\n")
    other = as_log_line("about moldau.cli", form, logger="shop")
    assert as_plain_lines(other) == [other]


@pytest.mark.parametrize("form", ["console", "json"])
def test_the_file_source_parses_the_log(fresh, capsys, tmp_path, form):
    fresh(form)
    set_up_logging()
    try:
        raise ValueError("no address\nin the order")
    except ValueError:
        logging.getLogger("shop").warning("cannot send", exc_info=True)
    logging.getLogger("shop").warning("two\nlines")
    print("shop.py:3: UserWarning: old\n  warnings.warn(text)", file=sys.stderr)
    log = tmp_path / "part.log"
    log.write_text(f"{capsys.readouterr().err}{as_log_line('error: stopped', form)}\n")
    source = FileSource("c", {"file": str(log), "topic": "t", "parser": "auto", "multiline.rules": "moldau"})
    source.once = True
    topics = MemoryTopics()
    topics.run(source)
    failure, two_lines, warning, end = (record.value for record in topics.records)
    assert two_lines["message"].endswith("two\nlines")
    assert warning["message"].endswith("old\n  warnings.warn(text)")
    assert (failure["severity"], failure["logger"]) == ("warning", "shop")
    assert failure["error" if form == "json" else "message"].endswith("ValueError: no address\nin the order")
    assert (end["severity"], end["logger"]) == ("error", "moldau.cli")
    assert "timestamp_missing" not in failure | end
