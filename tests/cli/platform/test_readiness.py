"""What `moldau up` waits for before it prints `ready`, and what it and `moldau status` say meanwhile."""

import json
import signal
import socket
import urllib.request

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.common.platform_file import PartKind
from moldau.cli.main import run
from moldau.cli.platform import health_watch, missing_extras
from moldau.cli.platform.parts.messages import PartSpec
from moldau.cli.platform.parts.service_ports import guess_listener
from tests.support.apps.platform_project import BROKER, Project
from tests.support.brokers.ports import free_port

COUNTS = """
import msgspec
from moldau.streams import App, count

class Line(msgspec.Struct):
    word: str

app = App("counts")
app.stream("lines", value=Line).group_by("word").aggregate("words", n=count())
"""
LATE_SERVER = """
import os, socket, sys, time

while not os.path.exists("go"):
    time.sleep(0.05)
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    server.accept()[0].close()
"""


@pytest.mark.parametrize(
    ("command", "address"),
    [
        ("python -m gunicorn app:app --workers=2 --bind=127.0.0.1:8091", "localhost:8091"),
        ("gunicorn app:app -b :8000", "localhost:8000"),
        ("uvicorn api:app --host 0.0.0.0 --port 8090", "localhost:8090"),
        ("python load.py --host db.example --port 5432", ""),
        ("gunicorn --bind 10.0.0.5:80", ""),
        ("uvicorn api:app --port 0", ""),
        ("moldau consume logs -b 9092", ""),
    ],
)
def test_a_local_port_is_guessed_from_the_command(command, address):
    assert guess_listener(command.split(), {}) == address


def test_one_missing_package_reveals_all_missing_extras(monkeypatch):
    monkeypatch.setattr(missing_extras, "find_spec", lambda _: None)
    sink = {"connector.class": "JdbcSink", "connection.url": "jdbc:mysql://db/shop"}
    specs = [PartSpec(PartKind.STREAMS, "streams.a"), PartSpec(PartKind.CONNECT, "connect", connectors={"a": sink})]
    hint = missing_extras.extras_hint(specs, ["streams.a.app: No module named 'polars'"])
    assert hint.startswith("missing extras: connect, mysql, streams.")
    assert hint.count("sqlalchemy") == 1
    assert missing_extras.extras_hint(specs, ["connect.x: unknown key"]) is None


@pytest.mark.slow
def test_ready_waits_for_ports_but_only_warns_of_what_the_user_must_provide(tmp_path, monkeypatch, capsys):
    web = free_port()
    syslog = free_port()
    file = f"""state = "elsewhere"
        {BROKER}
        [registry]
        listener = 0
        [connect]
        listener = 0
        "offset.storage.partitions" = 1
        [connectors.syslog]
        "connector.class" = "SyslogSource"
        listeners = "tcp://127.0.0.1:{syslog}"
        topic = "syslog"
        [connectors.copy]
        "connector.class" = "FileStreamSink"
        topics = "mistyped"
        file = "copy.txt"
        [streams.counts]
        app = "jobs:app"
        [services.web]
        command = "python web.py {web}"
        listener = {web}
        [services.failing]
        command = "sh -c 'test -e database' --port {free_port()}"
    """
    project = Project(tmp_path, file, jobs=COUNTS, web=LATE_SERVER)
    monkeypatch.chdir(tmp_path)
    with project.cleaned_up():
        with socket.create_server(("127.0.0.1", syslog)):
            project.launch()
            project.wait_for(lambda: "services.web (nothing" in project.output, "the reason")
            assert "\nready" not in project.output
            (tmp_path / "go").touch()
            project.wait_for(lambda: "\nready: " in project.output, "ready")
            socket.create_connection(("127.0.0.1", web)).close()
            for problem in ("connect: connector syslog has failed", "streams.counts: waiting for", "services.failing"):
                assert f"warning: {problem}" in project.output
            assert run(["status"]) == Exit.CHECK_FAILED
            assert "topic lines does not exist" in capsys.readouterr().out
        (tmp_path / "database").touch()
        assert run(["connector", "restart", "syslog"]) == run(["topic", "create", "lines"]) == Exit.OK
        project.wait_for(lambda: run(["status", "platform.toml"]) == Exit.OK, "status")
        socket.create_connection(("127.0.0.1", syslog)).close()
        program = json.loads((tmp_path / "elsewhere/addresses.json").read_text())["streams.counts"]
        urllib.request.urlopen(f"{program}/tables/words").close()
        project.wait_for(lambda: "copy: topic mistyped does not exist" in project.output, "the sink's warning")
        assert run(["connector", "delete", "copy", "--yes"]) == Exit.OK
        project.wait_for(lambda: run(["status"]) and " deleted " in capsys.readouterr().out, "the deletion")
        project.stop(signal.SIGKILL)
        assert run(["status"]) == Exit.TIMEOUT


def test_a_server_that_listens_but_does_not_react_hangs(monkeypatch):
    monkeypatch.setattr(health_watch, "_PROBE_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        assert health_watch._hangs(f"http://127.0.0.1:{frozen.getsockname()[1]}")
