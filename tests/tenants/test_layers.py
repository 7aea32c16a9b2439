"""Connectors, stream programs, the event store and `apply` with the same names in two tenants on one machine."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.services.connect import _connector_file
from moldau.client.admin import users
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.runtime.api.rest import RestApi
from moldau.connect.runtime.connector_file import KeptConnector
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.eventstore import Recorded, Store, Subscription, Transaction
from moldau.worker.rest_server import RestServer
from tests.support.apps.accounts import ACCOUNTS, EVENTS, Account, Deposit, Deposited, Opened
from tests.support.apps.connect_cluster import ConnectApi, WorkerProcess, committed_values
from tests.support.apps.connect_rig import QUICK
from tests.support.tenants import TENANTS, Site, tenant_broker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
}
PROGRAM = """
from moldau.streams import App, count

app = App("counted-words")
app.stream("words", value=str).group_by("value").aggregate("counts", n=count()).to("counts")
"""
RESOURCES = """
[topics.invoices]
partitions = {partitions}

[users.alice]
password = {{generate = "{tenant}.password"}}
"""


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with tenant_broker(tmp_path_factory.mktemp("broker"), SETTINGS, plain=True) as running:
        yield running


@pytest.fixture
def logins(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, list[str]]:
    """The options of each tenant's commands. All share the working directory and the state directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return {
        name: ["--command-config", site.properties(f"{name}/admin", tmp_path / f"{name}.login")] for name in TENANTS
    }


def file_source(file: Path, topic: str) -> dict[str, str]:
    source = {"connector.class": "FileStreamSource", "file": str(file), "value.converter": "StringConverter"}
    return {"name": "logs", "topic": topic, **source}


def worker_of(site: Site, tenant: str, directory: Path, settings: dict[str, str]) -> WorkerProcess:
    login = site.connection(f"{tenant}/admin").settings
    security = {key: value for key, value in login.items() if key.startswith(("sasl.", "security."))}
    return WorkerProcess(directory, site.bootstrap, security | settings)


@contextmanager
def local_worker(site: Site, tenant: str, settings: dict[str, str]) -> Iterator[ConnectApi]:
    """Run a standalone worker of a tenant in this process."""
    with closing(ConnectWorker(WorkerSettings(QUICK | settings), site.connection(f"{tenant}/admin"))) as worker:
        server = RestServer("127.0.0.1", 0, RestApi(worker, lambda: "here").routes())
        server.start()
        with closing(server):
            yield ConnectApi(server.address)


def has_offset(connection: Connection) -> bool:
    return Admin(connection).has_topic("connect-offsets") and bool(committed_values(connection, "connect-offsets"))


def test_distributed_workers_of_two_tenants_can_use_the_same_names(site: Site, tmp_path: Path) -> None:
    """With the names of Kafka's sample configuration."""
    topics = {
        f"{kind}.storage.topic": f"connect-{name}" for kind, name in (("config", "configs"), ("status", "status"))
    }
    settings = {"group.id": "connect-cluster", "offset.storage.topic": "connect-offsets", **topics}
    settings |= {"offset.storage.partitions": "1", "status.storage.partitions": "1", "offset.flush.interval.ms": "100"}
    with ExitStack() as stack:
        workers = {name: stack.enter_context(worker_of(site, name, tmp_path, settings)) for name in TENANTS}
        for name, worker in workers.items():
            (tmp_path / f"{name}.log").write_text(f"{name}\n")
            worker.await_ready()
            assert worker.put(file_source(tmp_path / f"{name}.log", "lines")) == 201
        for name, worker in workers.items():
            connection = site.connection(f"{name}/admin")
            wait_until(partial(has_offset, connection), "the offset is stored")
            assert committed_values(connection, "lines") == [name.encode()]
            wait_until(worker.running_on, "the task's status is published")
            assert worker.running_on() == [worker.address]
            (offset,) = worker("GET", "/connectors/logs/offsets")[1]["offsets"]
            assert f"{name}.log" in json.dumps(offset)


def test_a_worker_alone_does_not_start_the_connectors_of_another_tenant(
    site: Site, logins: dict[str, list[str]]
) -> None:
    """One tenant after the other runs a worker with the same settings, folder and port."""
    for name, kept in (("red", []), ("blue", []), ("red", ["of-red"])):
        file = _connector_file(WorkerSettings({}), site.connection(f"{name}/admin"), {})
        assert file is not None
        with closing(file):
            assert list(file.connectors) == kept
            file.set(f"of-{name}", KeptConnector({"name": f"of-{name}"}, "RUNNING", []))


@pytest.mark.essential
def test_stream_programs_of_two_tenants_keep_separate_state(
    site: Site, logins: dict[str, list[str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("counted_words.py").write_text(PROGRAM)
    for name, login in logins.items():
        Path("words").write_text(f"{name}\nsame\n{name}\n")
        with Path("words").open() as words:
            monkeypatch.setattr(sys, "stdin", words)
            assert run(["produce", "words", *login]) == Exit.OK

    def streams(tenant: str, *words: str) -> None:
        try:
            assert run(["streams", *words, "counted_words:app", *logins[tenant]]) == Exit.OK
        finally:
            sys.modules.pop("counted_words", None)  # each command gets its own App, as in its own process

    monkeypatch.syspath_prepend(tmp_path)
    for name in TENANTS:
        streams(name, "run", "--once", "--http", "127.0.0.1:0")
    for name in TENANTS:
        counts = dict(json.loads(row).values() for row in committed_values(site.connection(f"{name}/admin"), "counts"))
        assert counts == {name: 2, "same": 1}

    def snapshots() -> set[str]:
        return {path.parent.name for path in (tmp_path / "state").rglob("*.snapshot")}

    assert snapshots() == {"counted-words@red", "counted-words@blue"}
    streams("red", "reset", "--yes")
    assert snapshots() == {"counted-words@blue"}
    assert "counted-words" in [group.name for group in Admin(site.connection("blue/admin")).groups()]


def test_event_stores_of_two_tenants_keep_separate_events(site: Site) -> None:
    async def use(tenant: str, amount: int) -> None:
        async def deposit(transaction: Transaction) -> None:
            for stream in streams:
                await transaction.handle(ACCOUNTS, stream, Deposit(amount))

        streams = [f"acc-{number}" for number in range(4)]
        amounts = []
        emails = Subscription("emails", start="beginning")

        @emails.on(Deposited)
        async def deposited(recorded: Recorded[Deposited]) -> None:
            amounts.append(recorded.event.amount)

        async with Store(
            "accounts", events=EVENTS, settings=site.connection(f"{tenant}/admin").settings, partitions=4
        ) as store:
            for stream in streams:
                await store.append(stream, [Opened(tenant)], expected=0, id=f"open-{stream}")
            assert not (await store.atomically(deposit, id="deposit-1")).repeated
            assert [await store.load(ACCOUNTS, stream) for stream in streams] == [(Account(tenant, amount), 2)] * 4
            await emails.run(store, once=True)
        assert amounts == [amount] * 4

    async def both() -> None:
        await asyncio.gather(use("red", 1), use("blue", 2))

    asyncio.run(both())


def test_pruning_a_set_leaves_that_of_another_tenant_alone(site: Site, logins: dict[str, list[str]]) -> None:
    """Pruning a set leaves the other tenant's set of the same name alone."""

    def apply(tenant: str, text: str, *more: str) -> None:
        Path("resources.toml").write_text(text)
        assert run(["apply", "-f", "resources.toml", "--set", "team", "--yes", *more, *logins[tenant]]) == Exit.OK

    def invoices() -> dict[str, int]:
        return {each.name: len(each.partitions) for each in Admin(site.root).topics() if "invoices" in each.name}

    apply("red", RESOURCES.format(tenant="red", partitions=1))
    apply("blue", RESOURCES.format(tenant="blue", partitions=2))
    assert invoices() == {"red.invoices": 1, "blue.invoices": 2}
    apply("red", "topics = {}", "--prune")
    assert invoices() == {"blue.invoices": 2}
    assert [each.name for each in users.users(site.root) if "alice" in each.name] == ["blue/alice"]
    assert run(["diff", "-f", "resources.toml", "--set", "team", "--prune", *logins["red"]]) == Exit.OK
