"""Every kind of program outlives the replacement of the CA and of its own certificate, in the documented order."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import MoldauError
from moldau.eventstore import Store
from moldau.serialization.registry_client import RegistryClient
from tests.support.apps.accounts import EVENTS, Opened
from tests.support.apps.connect_rig import ConnectRig, until
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.security.certificates import Site, authority, issued

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

PROGRAMS = """
from pathlib import Path

from moldau.eventstore import Store, Subscription
from moldau.streams import App
from tests.support.apps.accounts import EVENTS, Opened

app = App("copy", settings={"state.dir": "state"})
app.stream("lines", value=str).to("copied")

store, owners = Store("accounts", EVENTS, partitions=1), Subscription("owners")


@owners.on(Opened)
async def note(recorded):
    with Path("owners.txt").open("a") as file:
        file.write(recorded.event.owner + "\\n")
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


@contextmanager
def program(directory: Path, port: int, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-m", "moldau", *words, "-b", f"127.0.0.1:{port}", "--command-config=client.properties"]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3]), "XDG_STATE_HOME": str(directory)}
    with subprocess.Popen(command, cwd=directory, env=environment) as process:
        try:
            yield process
        finally:
            process.kill()


def eventually(processes: list[subprocess.Popen[bytes]], condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 150  # groups form again after the broker's restart
    while True:
        assert [process.args for process in processes if process.poll() is not None] == []
        try:
            if condition():
                return
        except (MoldauError, FileNotFoundError):
            pass
        assert time.monotonic() < deadline
        time.sleep(0.2)


def test_programs_outlive_a_new_ca_and_new_client_certificates(tmp_path: Path) -> None:
    port, registry_port = free_port(), free_port()
    issue(tmp_path, by="old", trusted=["old"])
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    broker = {
        "listeners": f"SSL://127.0.0.1:{port}",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(tmp_path / "broker.pem"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(tmp_path / "ca.pem"),
        "ssl.client.auth": "required",
        "moldau.tls.look.interval.ms": "100",
    }
    settings = {"security.protocol": "ssl", "ssl.ca.location": str(tmp_path / "ca.pem")}
    settings |= dict.fromkeys(("ssl.certificate.location", "ssl.key.location"), str(tmp_path / "client.pem"))
    connection = Connection.build(f"127.0.0.1:{port}", "", overrides=settings)
    words: list[str] = []

    async def append(owner: str) -> None:
        async with Store("accounts", EVENTS, bootstrap_servers=connection.bootstrap, settings=settings) as store:
            await store.append(owner, [Opened(owner)], expected=0)

    def all_programs_work(word: str) -> None:
        words.append(word)
        with (tmp_path / "in.txt").open("a") as file:
            file.write(f"{word}\n")
        asyncio.run(append(word))
        with RegistryClient(f"127.0.0.1:{registry_port}", timeout_s=30) as registry:
            eventually(processes, lambda: registry.register(word, '"int"'))
        eventually(processes, lambda: word in (tmp_path / "owners.txt").read_text())
        eventually(processes, lambda: word in (tmp_path / "out.txt").read_text())

    with ExitStack() as stack:
        running = stack.enter_context(InProcessBroker(tmp_path / "data", broker))
        admin = Admin(connection)
        for topic in ("lines", "copied"):
            admin.create_topic(topic, 1, 1, {})
        processes = [
            stack.enter_context(program(tmp_path, port, *command.split()))
            for command in (
                f"registry --listener 127.0.0.1:{registry_port}",
                "connect run worker.properties source.properties sink.properties",
                "streams run programs:app",
                "eventstore subscribe programs:owners programs:store",
            )
        ]
        all_programs_work("first")
        issue(tmp_path, by="old", trusted=["old", "new"])
        running.on_loop(running.broker.tls.reload)
        issue(tmp_path, by="new", trusted=["old", "new"])
        all_programs_work("second")
        issue(tmp_path, by="new", trusted=["new"])
        running.stop()  # ends the connections from before
        stack.enter_context(InProcessBroker(tmp_path / "data", broker))
        all_programs_work("third")
        assert admin.has_topic("lines")
        assert list(dict.fromkeys((tmp_path / "out.txt").read_text().split())) == words


def test_a_sink_whose_ca_is_late_says_so_and_recovers(tmp_path: Path) -> None:
    site, port = Site(tmp_path), free_port()
    put(tmp_path / "trusted.pem", Path(site.ca).read_bytes())
    broker = site.settings(listeners=f"SSL://127.0.0.1:{port}")
    settings = {"security.protocol": "ssl", "ssl.ca.location": str(tmp_path / "trusted.pem")}
    rig = ConnectRig(tmp_path, Connection.build(f"127.0.0.1:{port}", "", overrides=settings))
    with InProcessBroker(tmp_path / "data", broker) as first, ExitStack() as stack, rig.worker() as worker:
        rig.produce(b"1")
        (task,) = worker.create(rig.sink()).tasks
        until(lambda: task.records == 1)
        first.stop()
        Site(tmp_path, authority("new"))
        stack.enter_context(InProcessBroker(tmp_path / "data", broker))
        until(lambda: "TLS with" in task.trace)
        put(tmp_path / "trusted.pem", Path(site.ca).read_bytes())
        rig.produce(b"2")
        until(lambda: task.records >= 2)
