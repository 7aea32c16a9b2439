"""Every kind of program outlives the replacement of the CA and of its own certificate, in the documented order."""

from __future__ import annotations

import asyncio
import os
import re
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from traceback import extract_stack
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaException

from moldau.cli.records.record_reader import CliConsumer
from moldau.cli.records.record_writer import CliProducer, ProduceOptions
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import TlsFailed
from moldau.client.groups.group_admin import CLASSIC, describe_group
from moldau.client.net import tls_renewal
from moldau.core.base.errors import MoldauError
from moldau.eventstore import Projection, Recorded, Store, Subscription
from moldau.eventstore.subscriptions.status import SubscriptionStatus
from moldau.registry.server import RegistryServer, RegistrySettings
from moldau.serialization.registry_client import RegistryClient
from moldau.streams import App
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.connect.cluster.test_herder import member
from tests.support.apps.accounts import EVENTS, Opened
from tests.support.apps.connect_rig import ConnectRig
from tests.support.brokers.cluster import CLUSTER_ID
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.console.asgi_client import Web
from tests.support.security.certificates import Site, authority, issued
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

PROGRAMS = """
from pathlib import Path

from sqlalchemy import Column, MetaData, String, Table

from moldau.eventstore import Projection, Store, Subscription
from moldau.streams import App
from tests.support.apps.accounts import EVENTS, Opened

app = App("copy", settings={"state.dir": "state"})
app.stream("lines", value=str).to("copied")

store, owners = Store("accounts", EVENTS, partitions=1), Subscription("owners")


@owners.on(Opened)
async def note(recorded):
    with Path("owners.txt").open("a") as file:
        file.write(recorded.event.owner + "\\n")


names = Table("names", MetaData(), Column("name", String(50), primary_key=True))
view = Projection("names", tables=[names])


@view.on(Opened)
def insert(database, recorded):
    database.execute(names.insert().values(name=recorded.event.owner))
"""
TEXT = "value.converter=org.apache.kafka.connect.storage.StringConverter\n"
FILES = {
    "programs.py": PROGRAMS,
    "worker.properties": "config.storage.topic=configs\nlisteners=http://127.0.0.1:0\noffset.flush.interval.ms=100\n",
    # The override is one that only librdkafka supports.
    "source.properties": f"name=source\nconnector.class=FileStreamSource\nfile=in.txt\ntopic=lines\n{TEXT}"
    "producer.override.socket.keepalive.enable=true\n",
    "sink.properties": f"name=sink\nconnector.class=FileStreamSink\nfile=out.txt\ntopics=copied\n{TEXT}",
    "in.txt": "",
}


def put(path: Path, content: bytes) -> None:
    path.with_suffix(".new").write_bytes(content)
    path.with_suffix(".new").replace(path)


def issue(directory: Path, *, by: str, trusted: list[str]) -> None:
    """The broker has files. The programs have the CAs in their settings file, as in a tenant's saved login."""
    cas = b"".join(authority(name).certificate for name in trusted)
    put(directory / "ca.pem", cas)
    for name, hosts in (("broker", ("127.0.0.1",)), ("client", ())):
        pair = issued(name, *hosts, by=by)
        put(directory / f"{name}.pem", pair.key + pair.certificate)
    settings = (
        f"security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={directory / 'client.pem'}\n"
        f"ssl.truststore.certificates={' '.join(cas.decode().splitlines())}\n"
    )
    put(directory / "client.properties", settings.encode())


def broker_tls(directory: Path) -> dict[str, str]:
    return {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(directory / "broker.pem"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(directory / "ca.pem"),
        "ssl.client.auth": "required",
        "moldau.tls.look.interval.ms": "100",
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
    }


def client_connection(directory: Path, port: int) -> Connection:
    settings = {"security.protocol": "ssl", "ssl.ca.location": str(directory / "ca.pem")}
    settings |= dict.fromkeys(("ssl.certificate.location", "ssl.key.location"), str(directory / "client.pem"))
    return Connection.build(f"127.0.0.1:{port}", "", overrides=settings)


@contextmanager
def program(directory: Path, port: int, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-m", "moldau", *words, "-b", f"127.0.0.1:{port}", "--command-config=client.properties"]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3]), "XDG_STATE_HOME": str(directory)}
    with (
        (directory / f"{words[0]}.out").open("ab") as output,
        (directory / f"{'-'.join(words[:2])}.err").open("a") as errors,
        subprocess.Popen(
            command, cwd=directory, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=errors
        ) as process,
    ):
        try:
            yield process
        finally:
            code = process.poll()
            process.kill()
            text = Path(errors.name).read_text()
            sys.stderr.write(text)
            assert code is None, f"{' '.join(words[:2])} ended with code {code}: {text[-300:]}"


def wait_while_running(processes: list[subprocess.Popen[bytes]], condition: Callable[[], object]) -> None:
    """Wait for `condition`, which may fail while the broker restarts. Fail at once if a process ends."""

    def holds() -> object:
        assert [process.args for process in processes if process.poll() is not None] == []
        with suppress(MoldauError, KafkaException, OSError, sqlite3.OperationalError):
            return condition()
        return False

    wait_until(holds, timeout_s=150)  # groups form again after the broker's restart


@pytest.mark.prove  # the next test has the same programs, without processes
def test_programs_outlive_a_new_ca_and_new_client_certificates(tmp_path: Path) -> None:
    port = free_port()
    registry_port = free_port()
    console_port = free_port()
    issue(tmp_path, by="old", trusted=["old"])
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    broker = {"listeners": f"SSL://127.0.0.1:{port}", **broker_tls(tmp_path)}
    connection = client_connection(tmp_path, port)
    words: list[str] = []

    async def append(owner: str) -> None:
        async with Store(
            "accounts", EVENTS, bootstrap_servers=connection.bootstrap, settings=connection.settings
        ) as store:
            await store.append(owner, [Opened(owner)], expected=0)

    def view() -> list[str]:
        with closing(sqlite3.connect(tmp_path / "view.db")) as database:
            return [name for (name,) in database.execute("SELECT name FROM names")]

    def topics_page() -> str:
        with closing(HTTPConnection("127.0.0.1", console_port, timeout=60)) as console:
            console.request("GET", f"/c/127.0.0.1:{port}/topics")
            return console.getresponse().read().decode()

    def all_programs_work(word: str) -> None:
        words.append(word)
        with (tmp_path / "in.txt").open("a") as file:
            file.write(f"{word}\n")
        asyncio.run(append(word))
        assert processes[0].stdin is not None
        os.write(processes[0].stdin.fileno(), f"{word}\n".encode())
        admin.create_topic(f"topic-{word}", 1, 1, {})
        wait_while_running(processes, lambda: f"topic-{word}" in topics_page())
        wait_while_running(processes, lambda: word in view())
        wait_while_running(processes, lambda: word in (tmp_path / "consume.out").read_text())
        with RegistryClient(f"127.0.0.1:{registry_port}", timeout_s=30) as client:
            wait_while_running(processes, lambda: client.register(word, '"int"'))
        wait_while_running(processes, lambda: word in (tmp_path / "owners.txt").read_text())
        wait_while_running(processes, lambda: word in (tmp_path / "out.txt").read_text())

    with ExitStack() as stack:
        running = stack.enter_context(InProcessBroker(tmp_path / "data", broker))
        admin = Admin(connection)
        for topic in ("lines", "copied", "typed"):
            admin.create_topic(topic, 1, 1, {})
        processes = [
            stack.enter_context(program(tmp_path, port, *command.split()))
            for command in (
                "produce typed",
                "consume typed",
                f"console --listen 127.0.0.1:{console_port}",
                "eventstore project programs:view programs:store --database sqlite:///view.db",
                f"registry --listener 127.0.0.1:{registry_port}",
                "connect run worker.properties source.properties sink.properties",
                "streams run programs:app --processes 2",
                "eventstore subscribe programs:owners programs:store",
            )
        ]
        all_programs_work("first")
        issue(tmp_path, by="old", trusted=["old", "new"])
        running.on_loop(running.broker.listeners.tls.reload)
        issue(tmp_path, by="new", trusted=["old", "new"])
        all_programs_work("second")
        issue(tmp_path, by="new", trusted=["new"])
        running.stop()  # ends the connections from before
        stack.enter_context(InProcessBroker(tmp_path / "data", broker))
        all_programs_work("third")
        assert admin.has_topic("lines")
        assert list(dict.fromkeys((tmp_path / "out.txt").read_text().split())) == words
        assert (tmp_path / "consume.out").read_text().split() == words


Check = Callable[[str], None]  # passes a word through a program, and returns when it has arrived


@contextmanager
def on_thread(work: Callable[[], object], stop: Callable[[], object]) -> Iterator[None]:
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(work)
        try:
            yield
        finally:
            stop()
        running.result()


@contextmanager
def produce_and_consume(connection: Connection, _directory: Path) -> Iterator[Check]:
    producer = CliProducer(connection, "lines", ProduceOptions())
    sent = []
    read = []
    with CliConsumer(connection, ["lines"], start="start", stop=False, count=None, group=None, partitions=()) as reader:

        def check(word: str) -> None:
            sent.append(word.encode())
            time.sleep(2 * tls_renewal.CHECK_INTERVAL_S)  # so that the producer looks at its files before this record
            producer.write(sent[-1:])
            producer.flush()
            while sent[-1] not in read:
                read.extend(record.value() for record in next(batches))
            assert read == sent

        batches = reader.batches()
        yield check


@contextmanager
def registry(connection: Connection, _directory: Path) -> Iterator[Check]:
    with closing(RegistryServer(connection, RegistrySettings(port=0))) as server:
        server.start()
        with RegistryClient(server.url, timeout_s=30) as client:
            yield lambda word: wait_while_running([], lambda: client.register(word, '"int"'))


@contextmanager
def connectors(connection: Connection, directory: Path) -> Iterator[Check]:
    def check(word: str) -> None:
        with rig.input.open("a") as file:
            file.write(f"{word}\n")
        wait_while_running([], lambda: word in rig.output.read_text())

    rig = ConnectRig(directory, connection)
    rig.input.touch()
    with member(connection, rig.source(), rig.sink()) as worker:
        yield check
        wait_until(lambda: worker("PUT", "/connectors/out/pause")[0] == 202, "it still works in its cluster")


@contextmanager
def stream_program(connection: Connection, _directory: Path) -> Iterator[Check]:
    def check(word: str) -> None:
        producer = connection.producer({})
        producer.produce("lines", word)
        assert producer.flush(60) == 0
        wait_until(lambda: word in seen)

    app = App("copy")
    stopping = ShutdownFlag()
    seen = []
    app.stream("lines", value=str).filter(lambda line: bool(seen.append(line))).to("copied")
    with on_thread(StreamWorker(app.plan(), connection, stopping).run, stopping.request):
        yield check


def waiting_places(loop: asyncio.AbstractEventLoop) -> list[str]:
    """Return where each thread and each task of the loop is. A stalled subscription logs nothing."""
    places = [
        " < ".join(f"{at.name}:{at.lineno}" for at in extract_stack(top)[::-1])
        for top in sys._current_frames().values()
    ]
    for task in asyncio.all_tasks(loop):
        chain = [task.get_coro()]
        while hasattr(chain[-1].cr_await, "cr_await"):
            chain.append(chain[-1].cr_await)
        places.append(" < ".join(f"{call.__name__}:{call.cr_frame.f_lineno}" for call in reversed(chain)))
    return places


@contextmanager
def event_store(connection: Connection, directory: Path) -> Iterator[Check]:
    async def handle(recorded: Recorded[Opened]) -> None:
        handled.append(recorded.event.owner)

    async def append(owner: str) -> None:
        async with store() as other:
            await other.append(owner, [Opened(owner)], expected=0)

    def check(word: str) -> None:
        asyncio.run(append(word))
        wait_until(lambda: word in handled and word in projected, state=lambda: (status, waiting_places(loops[0])))

    async def work() -> None:
        async with store() as events, asyncio.TaskGroup() as group:
            loops.append(asyncio.get_running_loop())
            runs = (subscription.run(events, status=status), view.run(events, f"sqlite:///{directory}/view.db"))
            tasks = [group.create_task(run) for run in runs]
            await asyncio.to_thread(stopping.wait, 400)
            for task in tasks:
                task.cancel()

    store = partial(
        Store, "accounts", EVENTS, partitions=1, bootstrap_servers=connection.bootstrap, settings=connection.settings
    )
    subscription = Subscription("s")
    view = Projection("v", [])
    stopping = ShutdownFlag()
    status = SubscriptionStatus("s", "accounts")
    loops = []
    handled = []
    projected = []
    subscription.on(Opened)(handle)
    view.on(Opened)(lambda _database, recorded: projected.append(recorded.event.owner))
    with on_thread(lambda: asyncio.run(work()), stopping.request):
        yield check


@contextmanager
def console(connection: Connection, _directory: Path) -> Iterator[Check]:
    def check(word: str) -> None:
        Admin(connection).create_topic(f"topic-{word}", 1, 1, {})
        wait_until(lambda: f"topic-{word}" in web.get("/topics").text)

    with Web({"here": connection}) as web:
        yield check


@pytest.mark.parametrize("running", [produce_and_consume, registry, connectors, stream_program, event_store, console])
def test_a_program_outlives_a_new_ca_and_a_new_client_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, running: Callable[..., AbstractContextManager[Check]]
) -> None:
    monkeypatch.setattr(tls_renewal, "CHECK_INTERVAL_S", 0.05)
    port = free_port()
    issue(tmp_path, by="old", trusted=["old"])
    settings = {"listeners": f"SSL://127.0.0.1:{port}", **broker_tls(tmp_path)}
    connection = client_connection(tmp_path, port)
    with ExitStack() as brokers:
        broker = brokers.enter_context(InProcessBroker(tmp_path / "data", settings))
        for topic in ("lines", "copied"):
            Admin(connection).create_topic(topic, 1, 1, {})
        with running(connection, tmp_path) as check:
            check("first")
            issue(tmp_path, by="old", trusted=["old", "new"])
            broker.on_loop(broker.broker.listeners.tls.reload)
            issue(tmp_path, by="new", trusted=["old", "new"])
            broker.on_loop(broker.broker.listeners.tls.reload)
            check("second")
            issue(tmp_path, by="new", trusted=["new"])
            broker.stop()  # ends the connections from before
            brokers.enter_context(InProcessBroker(tmp_path / "data", settings))
            check("third")


def test_nodes_outlive_a_new_ca_and_new_certificates_of_each_other(tmp_path: Path) -> None:
    ports = {1: free_port(), 2: free_port()}
    controller_port = free_port()
    issue(tmp_path, by="old", trusted=["old"])

    def node(node_id: int) -> InProcessBroker:
        controller = f",CONTROLLER://127.0.0.1:{controller_port}" if node_id == 1 else ""
        settings = {
            "node.id": str(node_id),
            "process.roles": "broker,controller" if controller else "broker",
            "listeners": f"SSL://127.0.0.1:{ports[node_id]}{controller}",
            "listener.security.protocol.map": "SSL:SSL,CONTROLLER:SSL",
            "inter.broker.listener.name": "SSL",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
            "moldau.cluster.id": CLUSTER_ID,
        }
        return InProcessBroker(tmp_path / f"node-{node_id}", settings | broker_tls(tmp_path))

    def both_have_replicas(topic: str) -> bool:
        """Node 2 must be registered for the creation, and fetch from node 1 for the acknowledgement."""
        connection = client_connection(tmp_path, ports[1])
        admin = Admin(connection)
        if not admin.has_topic(topic):
            admin.create_topic(topic, 2, 2, {"min.insync.replicas": "2"})
        errors: list[object] = []
        producer = connection.producer({"on_delivery": lambda error, _: errors.append(error)})
        for partition in range(2):
            producer.produce(topic, b"value", partition=partition)
        producer.flush(10)
        return errors == [None, None]

    with ExitStack() as stack, node(1) as first:
        second = stack.enter_context(node(2))
        wait_while_running([], lambda: both_have_replicas("before"))
        for by, trusted in (("old", ["old", "new"]), ("new", ["old", "new"]), ("new", ["new"])):
            issue(tmp_path, by=by, trusted=trusted)
            for running in (first, second):
                running.on_loop(running.broker.listeners.tls.reload)
        first.stop()  # ends the connections from before
        with node(1):
            wait_while_running([], lambda: both_have_replicas("after"))
            second.stop()  # while its controller is there


def test_a_sink_whose_ca_is_late_says_so_and_recovers(tmp_path: Path) -> None:
    site = Site(tmp_path)
    port = free_port()
    put(tmp_path / "trusted.pem", Path(site.ca).read_bytes())
    broker = site.settings(listeners=f"SSL://127.0.0.1:{port}")
    settings = {"security.protocol": "ssl", "ssl.ca.location": str(tmp_path / "trusted.pem")}
    rig = ConnectRig(tmp_path, Connection.build(f"127.0.0.1:{port}", "", overrides=settings))
    with InProcessBroker(tmp_path / "data", broker) as first, ExitStack() as stack, rig.worker() as worker:
        rig.produce(b"1")
        (task,) = worker.create(rig.sink()).tasks
        wait_until(lambda: task.records == 1)
        first.stop()
        Site(tmp_path, authority("new"))
        stack.enter_context(InProcessBroker(tmp_path / "data", broker))
        wait_until(lambda: "TLS with" in task.trace)
        put(tmp_path / "trusted.pem", Path(site.ca).read_bytes())
        rig.produce(b"2")
        wait_until(lambda: task.records >= 2)


LATE_CHILD = """
import logging
import sys
import time
from pathlib import Path

from moldau.streams import App

is_child = "stream_child" in sys.argv[0]
logging.getLogger("moldau.streams").addHandler(logging.FileHandler("child.log" if is_child else "first.log"))
while is_child and not Path("go").exists():
    time.sleep(0.05)

app = App("copy", settings={"state.dir": "state"})
app.stream("lines", value=str).to("copied")
"""


@pytest.mark.prove  # the next test has the rule without processes
@pytest.mark.parametrize("waiting", ["first", "child"])
def test_a_stream_process_that_is_still_starting_waits_for_its_ca(tmp_path: Path, waiting: str) -> None:
    """The first process waits for its input, or the child for its import. The settings have worked by then."""
    port = free_port()
    issue(tmp_path, by="old", trusted=["old"])
    (tmp_path / "programs.py").write_text(LATE_CHILD)
    broker = {"listeners": f"SSL://127.0.0.1:{port}", **broker_tls(tmp_path)}
    connection = client_connection(tmp_path, port)
    log = tmp_path / f"{waiting}.log"

    def members() -> int:
        return len(describe_group(connection, "copy", CLASSIC).members)

    with ExitStack() as stack:
        running = stack.enter_context(InProcessBroker(tmp_path / "data", broker))
        if waiting == "child":
            Admin(connection).create_topic("lines", 2, 1, {})
        processes = [stack.enter_context(program(tmp_path, port, "streams", "run", "programs:app", "--processes=2"))]
        wait_while_running(
            processes, lambda: members() if waiting == "child" else "waiting for an input" in log.read_text()
        )
        running.stop()
        other = issued("broker", "127.0.0.1", by="new")
        put(tmp_path / "broker.pem", other.key + other.certificate)
        stack.enter_context(running := InProcessBroker(tmp_path / "data", broker))
        (tmp_path / "go").touch()
        wait_while_running(processes, lambda: re.search("TLS with .* failed: .*trying again", log.read_text()))
        issue(tmp_path, by="new", trusted=["old", "new"])
        running.on_loop(running.broker.listeners.tls.reload)
        Admin(connection).create_unless_exists("lines", partitions=2, replication_factor=1, configs={})
        wait_while_running(processes, lambda: members() == 2)


@pytest.mark.parametrize("is_child", [False, True])
def test_an_untrusted_broker_stops_a_new_stream_program_but_not_its_child(tmp_path: Path, is_child: bool) -> None:
    port = free_port()
    issue(tmp_path, by="new", trusted=["old"])
    app = App("copy")
    app.stream("lines", value=str).to("copied")
    connection = client_connection(tmp_path, port)
    connection = replace(connection, settings={**connection.settings, "state.dir": str(tmp_path / "state")})
    stopping = ShutdownFlag()
    worker = StreamWorker(app.plan(), connection, stopping)
    worker.is_child = is_child
    stopping.wait = Mock(side_effect=TimeoutError("it tries again"))
    expected = (
        pytest.raises(TimeoutError, match="tries again") if is_child else pytest.raises(TlsFailed, match="TLS with")
    )
    broker = {"listeners": f"SSL://127.0.0.1:{port}", **broker_tls(tmp_path)}
    with InProcessBroker(tmp_path / "data", broker), expected:
        worker.run()
