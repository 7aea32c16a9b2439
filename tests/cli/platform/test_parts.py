"""What the process of a part tells `moldau up`: its mistakes, its files, and that a signal has stopped it."""

import gc
import signal
import socket
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from importlib import import_module
from unittest.mock import Mock

import pytest

from moldau.cli.common import readiness
from moldau.cli.common.errors import Exit
from moldau.cli.common.platform_file import PartKind, parse_platform
from moldau.cli.main import run
from moldau.cli.platform.parts import part_main
from moldau.cli.platform.parts.messages import CheckResult, PartSpec, StartRequest, decode, encode
from moldau.cli.platform.parts.part_commands import prepare
from moldau.cli.platform.ports import PortReservations
from moldau.cli.platform.resources import wait_for_transactions
from moldau.cli.platform.wiring import wire
from moldau.client.config import Connection
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.worker import ConnectWorker
from moldau.core.server.process.multi_broker_config import multi_broker_settings
from tests.support.apps.platform_project import BROKER, FILE_SOURCE, PROGRAM
from tests.support.brokers.cluster import CLUSTER_ID
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.user_modules import in_project
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

STOPS_ITSELF = """
import os, signal, sys
from moldau.streams import App

if "stream_child" in sys.argv[0]:
    from moldau.streams.runtime.worker import StreamWorker

    run = StreamWorker.run
    StreamWorker.run = lambda worker: (signal.raise_signal(signal.SIGTERM), run(worker))

app = App("stops", settings={"state.dir": "state"})
app.stream("lines", value=str).filter(lambda line: line == "stop" and os.kill(os.getpid(), signal.SIGTERM)).to("lines")
"""


@pytest.fixture(autouse=True)
def project(tmp_path):
    with in_project(tmp_path):
        yield


@pytest.fixture
def broker(tmp_path):
    with ThreadedBroker(tmp_path / "broker") as running:
        yield running


@pytest.fixture
def notified(monkeypatch):
    """The notifications of a command that runs in the test process."""
    sent = []
    monkeypatch.setattr(readiness, "service_manager", lambda: Mock(is_connected=False, send=sent.append))
    for module in ("moldau.streams.runtime.process", "moldau.core.base.memory"):
        for tuning in ("keep_freed_memory", "reduce_gc_frequency"):  # they would outlast the test
            monkeypatch.setattr(f"{module}.{tuning}", lambda: None)
    return sent


def specs(text):
    with closing(PortReservations()) as ports:
        return wire(parse_platform("platform.toml", tomllib.loads(text), (), {}), ports).specs


def test_each_mistake_is_reported_with_its_key(tmp_path):
    (tmp_path / "broken.py").write_text("import os\n1 / 0")
    (tmp_path / "jobs.py").write_text(PROGRAM)
    text = f"""{BROKER}"num.partitons" = 3
        [registry]
        listener = 0
        max-json-depth = 5
        [connect]
        listener = 0
        {FILE_SOURCE.replace("auto", "other")}
        [console]
        listener = 0
        idel = 5
        [streams.broken]
        app = "broken:app"
        [streams.settings]
        app = "jobs:app"
        "comit.interval.ms" = 5
        [services.load]
        command = "no-such-program"
        """
    checks = {name: prepare(spec)[0] for name, spec in specs(text).items()}
    assert [problem.partition(":")[0] for check in checks.values() for problem in check.problems] == [
        "broker.num.partitons",
        "registry.max-json-depth",
        "connectors.files.parser",
        "streams.broken.app",
        "streams.settings.comit.interval.ms",
        "console.idel",
        "services.load.command",
    ]
    assert "broken.py, line 2: ZeroDivisionError" in checks["streams.broken"].problems[0]
    assert str(tmp_path / "broken.py") in checks["streams.broken"].files
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(("line", "has_login"), [("", True), ("login = false", False)])
def test_a_part_that_logs_in_requires_a_login_unless_its_section_says_no(tmp_path, monkeypatch, line, has_login):
    (tmp_path / "jobs.py").write_text(PROGRAM)
    monkeypatch.setattr("moldau.cli.platform.parts.part_commands._runner", runner := Mock())
    text = f"""bootstrap = "127.0.0.1:1"
        [client]
        "security.protocol" = "SASL_PLAINTEXT"
        "sasl.mechanism" = "PLAIN"
        "sasl.username" = "ann"
        "sasl.password" = "secret"
        [streams.errors]
        app = "jobs:app"
        {line}
        """
    assert prepare(specs(text)["streams.errors"])[0].problems == []
    assert ("--login" in runner.call_args.args[1]) == has_login


def test_a_comma_in_the_project_s_path_does_not_split_the_data_directory(tmp_path, monkeypatch):
    (folder := tmp_path / "one, two").mkdir()
    monkeypatch.setattr("moldau.core.server.process.runner.serve_multi_broker", serve := Mock(return_value=0))
    with in_project(folder):
        checked, start = prepare(specs(BROKER + "brokers = 2")["broker"])
        assert start(StartRequest()) == 0
        brokers = multi_broker_settings(*serve.call_args.args, CLUSTER_ID)
    assert checked.data_dirs == [str(folder / "data")]
    assert [folder / settings["log.dirs"] for settings in brokers] == [folder / "data", folder / "data-2"]


def test_a_watched_part_reports_the_modules_that_it_imports_while_it_runs(tmp_path, monkeypatch):
    def run_part(_request):
        def imports_more():
            sys.modules[f"imported_{len(sys.modules)}"] = import_module("late")  # the reporter may start after us
            return reported.done()

        wait_until(imports_more)
        return 7

    for name in ("early", "late"):
        (tmp_path / f"{name}.py").touch()
    import_module("early")
    monkeypatch.setattr(part_main, "prepare", lambda _: (CheckResult(), run_part))
    monkeypatch.setattr(part_main, "_IMPORTS_POLL_S", 0.01)
    ours, theirs = socket.socketpair()
    ours.settimeout(60)
    monkeypatch.setattr(sys, "argv", ["part_main", "streams.p", str(theirs.detach())])
    with ours, ours.makefile("rb") as lines, ThreadPoolExecutor(1) as pool:
        ours.sendall(encode(PartSpec(PartKind.STREAMS, "streams.p", watch=True)) + encode(StartRequest()))
        reported = pool.submit(lambda: [decode(lines.readline(), CheckResult).files for _ in range(2)])
        assert part_main.main() == 7
    for name in [name for name in sys.modules if name.startswith("imported_")]:
        del sys.modules[name]
    assert reported.result()[0] == [str(tmp_path / "early.py")]
    assert str(tmp_path / "late.py") in reported.result()[1]
    assert gc.isenabled()


@pytest.mark.parametrize(("processes", "line", "is_stopped"), [(1, "go", False), (1, "stop", True), (2, "go", True)])
def test_a_program_says_whether_a_signal_has_stopped_one_of_its_processes(
    tmp_path, broker, notified, processes, line, is_stopped
):
    (tmp_path / "stops.py").write_text(STOPS_ITSELF)
    make_topic(broker.bootstrap, "lines", processes)
    producer = Connection.build(broker.bootstrap, "").producer({})
    producer.produce("lines", line)
    assert producer.flush(60) == 0
    ending = ["--once"] if processes == 1 else []  # the first process must not finish before the child has started
    command = ["streams", "run", "stops:app", *ending, f"--processes={processes}", "--http=127.0.0.1:0"]
    assert run([*command, "-b", broker.bootstrap]) == Exit.OK
    assert (readiness.INTERRUPTED in notified) == is_stopped


def test_once_leaves_a_missing_input_for_the_program_to_report(tmp_path, broker, notified, capsys):
    assert wait_for_transactions(Connection.build(broker.bootstrap, ""), ["logs"]) == []
    (tmp_path / "jobs.py").write_text(PROGRAM)
    assert run(["streams", "run", "jobs:app", "--once", "--http=127.0.0.1:0", "-b", broker.bootstrap]) != Exit.OK
    assert "error: topic logs does not exist" in capsys.readouterr().err


def test_a_worker_says_that_signals_have_stopped_its_sources_and_itself(tmp_path, broker, notified, monkeypatch):
    def send_signals(worker, _wait):
        wait_until(lambda: all(task.state is TaskState.RUNNING for _, task in worker.local_tasks()))
        signal.raise_signal(signal.SIGUSR1)
        wait_until(lambda: readiness.SOURCES_STOPPED in notified)
        running.extend(name for name, task in worker.local_tasks() if task.state is TaskState.RUNNING)
        signal.raise_signal(signal.SIGTERM)

    running = []
    files = {
        "worker.properties": "listeners=http://127.0.0.1:0\noffset.storage.partitions=1",
        "source.properties": "name=source\nconnector.class=FileStreamSource\nfile=in.txt\ntopic=lines",
        "sink.properties": "name=sink\nconnector.class=FileStreamSink\nfile=out.txt\ntopics=lines",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    make_topic(broker.bootstrap, "lines")
    monkeypatch.setattr(ConnectWorker, "wait", send_signals)
    assert run(["connect", "run", *files, "-b", broker.bootstrap]) == Exit.OK
    assert (running, notified[-1]) == (["sink"], readiness.INTERRUPTED)
