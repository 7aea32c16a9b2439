"""The layers above the broker by their commands, on Apache Kafka."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support.brokers.process import BrokerProcess

pytestmark = pytest.mark.slow

PROGRAM = """
from moldau.streams import App, count

app = App("counted-words")
app.stream("words", value=str).group_by("value").aggregate("counts", n=count()).to("counts")
"""


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current one, from which programs are imported."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "counted_words", raising=False)
    return tmp_path


def carry_and_count(to: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    """Lines of a file through a connector into a topic, and counted by a stream program into another."""
    Path("in.log").write_text("a\nb\na\n")
    Path("worker.properties").write_text("listeners=http://127.0.0.1:0\noffset.storage.partitions=1\n")
    config = {
        "connector.class": "FileStreamSource",
        "file": "in.log",
        "topic": "words",
        "value.converter": "StringConverter",
    }
    Path("logs.json").write_text(json.dumps({"name": "logs", "config": config}))
    Path("counted_words.py").write_text(PROGRAM)
    assert run(["connect", "run", "--once", "worker.properties", "logs.json", *to]) == Exit.OK
    state = ["-X", f"state.dir={Path.cwd() / 'state'}"]
    assert run(["streams", "run", "--once", "--http", "127.0.0.1:0", "counted_words:app", *state, *to]) == Exit.OK
    capsys.readouterr()
    assert run(["consume", "counts", "--exit", "-f", "%v\n", *to]) == Exit.OK
    assert sorted(capsys.readouterr().out.split()) == ['{"value":"a","n":2}', '{"value":"b","n":1}']


@pytest.mark.external
def test_connectors_and_a_stream_program_run_on_apache_kafka(
    directory: Path, apache_kafka: BrokerProcess, capsys: pytest.CaptureFixture[str]
) -> None:
    carry_and_count(["-b", apache_kafka.bootstrap], capsys)
