"""`moldau eventstore` on a broker in this process."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.eventstore.logs.log import EncodedEvent
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.certificates import OURS, authority, issued
from tests.support.security.limited_user import advised, team_in
from tests.support.wire.topic_admin import delete_records

SHOP = """
import msgspec
from sqlalchemy import Column, Integer, MetaData, String, Table
from moldau.eventstore import Projection, Store

class Paid(msgspec.Struct, tag="paid"):
    amount: int

store = Store("payments", events=[Paid])
sums = Table("sums", MetaData(), Column("payer", String, primary_key=True), Column("amount", Integer))
view = Projection("sums", [sums])

@view.on(Paid)
def paid(database, recorded):
    if recorded.event.amount < 0:
        raise ValueError("less than nothing")
    if recorded.version == 1:
        database.execute(sums.insert().values(payer=recorded.stream, amount=0))
    row = sums.c.payer == recorded.stream
    database.execute(sums.update().where(row).values(amount=sums.c.amount + recorded.event.amount))
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as running:
        yield f"127.0.0.1:{running.port}"


def said(capsys: pytest.CaptureFixture[str], code: int, *arguments: str) -> tuple[str, str]:
    assert run(["eventstore", *arguments]) == code
    return capsys.readouterr()


def test_create_append_and_read_work_on_one_store(broker: str, capsys: pytest.CaptureFixture[str]) -> None:
    _, told = said(capsys, 0, "create", "accounts", "--partitions", "2", "-b", broker)
    assert told == "accounts is ready for events\n"
    _, told = said(capsys, 1, "create", "accounts", "-b", broker)
    assert "with 2 partitions" in told
    both = ['{"type": "opened", "owner": "Änn"}', '{"type": "paid"}']
    shown, _ = said(capsys, 0, "append", "accounts", "acc-1", *both, "--expected", "0", "-b", broker)
    assert shown == "acc-1 is at version 2\n"
    _, told = said(capsys, 1, "append", "accounts", "acc-1", *both, "--expected", "1", "-b", broker)
    assert told == "error: stream 'acc-1' is at version 2, not 1\n"
    said(capsys, 0, "append", "accounts", "acc-2", both[1], "--expected", "0", "--id", "x", "-b", broker)
    shown, _ = said(capsys, 0, "read", "accounts", "--output", "ndjson", "-b", broker)
    rows = [json.loads(line) for line in shown.splitlines()]
    assert sorted((row["stream"], row["version"], row["type"]) for row in rows) == [
        ("acc-1", 1, "opened"),
        ("acc-1", 2, "paid"),
        ("acc-2", 1, "paid"),
    ]
    shown, _ = said(capsys, 0, "read", "accounts", "acc-1", "--after", "1", "-b", broker)
    assert [line.split()[:2] for line in shown.splitlines()] == [["STREAM", "VERSION"], ["acc-1", "2"]]
    for limit, more in (2, True), (3, False):
        shown, told = said(capsys, 0, "read", "accounts", "--limit", str(limit), "--output", "ndjson", "-b", broker)
        assert (len(shown.splitlines()), "raise --limit" in told) == (limit, more)


@pytest.mark.slow
def test_create_logs_in_over_tls(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    keys = tmp_path / "keys.pem"
    trusted = tmp_path / "trusted.pem"
    certificate = issued("broker", "127.0.0.1")
    keys.write_bytes(certificate.key + certificate.certificate)
    trusted.write_bytes(authority(OURS).certificate)
    settings = {
        "listeners": "SASL_SSL://127.0.0.1:0",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(keys),
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": 'PlainLoginModule required user_alice="secret";',
    }
    login = tmp_path / "client.properties"
    login.write_text(
        f"security.protocol=SASL_SSL\nssl.ca.location={trusted}\n"
        "sasl.mechanism=PLAIN\nsasl.username=alice\nsasl.password=secret\n"
    )
    with InProcessBroker(tmp_path / "broker", settings) as secured:
        options = ["-b", f"127.0.0.1:{secured.port}", "--command-config", str(login)]
        assert said(capsys, 0, "create", "accounts", *options)[1] == "accounts is ready for events\n"


@pytest.mark.slow
def test_project_keeps_a_view_up_to_date_and_reports_deleted_events(
    broker: str, capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "shop_of_this_test.py").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    said(capsys, 0, "create", "payments", "-b", broker)
    paid = '{"type": "paid", "amount": 7}'
    said(capsys, 0, "append", "payments", "ann", paid, paid, "--expected", "0", "-b", broker)
    view = ["project", "shop_of_this_test:view", "shop_of_this_test:store", "--database", "sqlite:///view.db"]
    for more in [], ["--rebuild"]:
        _, told = said(capsys, 0, *view, "--once", "-b", broker, *more)
        assert told.startswith("sums: events read ")
        assert told.endswith("\nsums is up to date\n")
    said(capsys, 0, "append", "payments", "ben", '{"type": "paid", "amount": -1}', "--expected", "0", "-b", broker)
    told = said(capsys, 1, *view, "--once", "-b", broker)[1]
    assert told.startswith("error: projection sums, at version 1 of stream 'ben': ValueError: less than nothing\n")
    database = sqlite3.connect("view.db")
    assert database.execute("SELECT * FROM sums").fetchall() == [("ann", 14)]
    delete_records(connection_to(int(broker.rpartition(":")[2])), {("payments", 0): 3})
    assert "offsets 2 to 2 were deleted" in said(capsys, 1, *view, "--once", "-b", broker)[1]
    said(capsys, 0, *view, "--once", "--skip-deleted", "-b", broker)
    database.close()


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["append", "t", "s", "{}", "--expected", "0"], 'is not a JSON object with a "type"'),
        (["append", "t", "s", '{"type": "t"}', "--expected", "0", "--metadata", "[]"], "[] is not a JSON object"),
        (["append", "t", "moldau.receipt.0:", '{"type": "t"}', "--expected", "0"], "are reserved"),
        (["read", "t", "--backwards"], "--backwards needs a STREAM"),
        (["append", "t", "s", "[", "--expected", "0"], 'is not a JSON object with a "type"'),
        (["project", "json", "x:y", "--database", "sqlite://"], "is not MODULE:NAME"),
        (["project", "nowhere_to_be_found:x", "x:y", "--database", "sqlite://"], "there is no module nowhere"),
        (["project", "json:loads", "x:y", "--database", "sqlite://"], "json:loads is of type function, not Projection"),
    ],
)
def test_invalid_arguments_are_usage_errors_with_a_reason(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert words in said(capsys, Exit.USAGE, *arguments)[1]


def test_reading_makes_no_topic(broker: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert "There is no topic nothing" in said(capsys, Exit.NOT_FOUND, "read", "nothing", "-b", broker)[1]


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ("NaN", "malformed"),
        ("-Infinity", "malformed"),
        ("1e999", "out of range"),
        ('"\\ud800 alone"', "surrogate"),
        ('1, "type": "other"', "'type' is repeated"),
        pytest.param("[" * 30_000 + "]" * 30_000, "nested too deeply", id="deep"),
    ],
)
def test_an_unreadable_event_is_rejected(
    broker: str, value: str, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    event = f'{{"type": "paid", "amount": {value}}}'
    assert words in said(capsys, Exit.USAGE, "append", "t", "s", event, "--expected", "0", "-b", broker)[1]


def test_a_long_number_keeps_its_digits(broker: str, capsys: pytest.CaptureFixture[str]) -> None:
    event = '{"type": "paid", "amount": 1234567890.12345678901234567890}'
    said(capsys, 0, "create", "exact", "-b", broker)
    said(capsys, 0, "append", "exact", "s", event, "--expected", "0", "-b", broker)

    async def stored() -> list[bytes]:
        log = TopicLog(connection_to(int(broker.rpartition(":")[2])), "exact")
        await log.open()
        page = await log.fetch(0, 0)
        await log.close()
        return [each.data for each in page.events]

    assert asyncio.run(stored()) == [event.encode()]
    for form in ("table", "json", "ndjson"):
        printed = said(capsys, 0, "read", "exact", "s", "--output", form, "-b", broker)[0]
        assert '"amount": 1234567890.12345678901234567890' in printed


def test_streams_are_listed_with_metadata_and_receipts(broker: str, capsys: pytest.CaptureFixture[str]) -> None:
    def rows(*arguments: str) -> list[dict[str, object]]:
        shown = said(capsys, 0, *arguments, "--output", "ndjson", "-b", broker)[0]
        return [json.loads(line) for line in shown.splitlines()]

    async def add_receipt() -> None:
        log = TopicLog(connection_to(int(broker.rpartition(":")[2])), "listed")
        await log.open()
        await log.append("moldau.receipt.0:1:x:", [EncodedEvent("moldau.receipt", b"{}")], 0, "x")
        await log.close()

    event = '{"type": "t"}'
    assert "eplication factor" in said(capsys, 1, "create", "listed", "--replication-factor", "2", "-b", broker)[1]
    said(capsys, 0, "create", "listed", "--replication-factor", "1", "-b", broker)
    assert (
        "exists with replication factor 1"
        in said(capsys, 1, "create", "listed", "--replication-factor", "2", "-b", broker)[1]
    )
    rows("append", "listed", "a", event, event, event, "--expected", "0", "--metadata", '{"user": "ann"}')
    rows("append", "listed", "b", event, "--expected", "0")
    asyncio.run(add_receipt())
    newest = rows("read", "listed", "a", "--backwards", "--limit", "2")
    assert [(row["version"], row["metadata"]) for row in newest] == [(3, {"user": "ann"}), (2, {"user": "ann"})]
    assert [row["version"] for row in rows("read", "listed", "a", "--backwards", "--after", "2")] == [3]
    assert '{"user": "ann"}' in said(capsys, 0, "read", "listed", "a", "-b", broker)[0]
    assert (len(rows("read", "listed")), len(rows("read", "listed", "--receipts"))) == (4, 5)
    assert [(row["stream"], row["version"]) for row in rows("streams", "listed")] == [("b", 1), ("a", 3)]
    assert "raise --limit" in said(capsys, 0, "streams", "listed", "--limit", "1", "-b", broker)[1]
    assert "raise --scan" in said(capsys, 0, "streams", "listed", "--scan", "2", "-b", broker)[1]


def test_a_reader_is_not_advised_to_get_write_access(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with team_in(tmp_path) as team:
        login = ["-b", team.bob.bootstrap, *(f"-X{key}={value}" for key, value in team.bob.settings.items())]
        for command in ("read", "streams"):
            assert run(["eventstore", command, "bank", *login]) != 0
            assert advised(capsys.readouterr().err) == ["describe-configs,read on topic bank"]
        assert run(["eventstore", "append", "bank", "a", '{"type": "paid"}', "--expected", "0", *login]) != 0
        assert advised(capsys.readouterr().err) == ["describe-configs,read,write on topic bank"]


def test_a_stream_is_deleted(broker: str, capsys: pytest.CaptureFixture[str]) -> None:
    def command(name: str, *arguments: str) -> str:
        run(["eventstore", name, "deleting", *arguments, "-b", broker])
        return "".join(capsys.readouterr())

    append = "append", "a", "--expected", "0", '{"type": "paid"}'
    command("create")
    command(*append)
    assert "is at version 1, not 2" in command("delete", "a", "--expected", "2")
    assert "the cleaner will remove" in command("delete", "a", "--expected", "1")
    assert "'a' was deleted" in command("read", "a")
    assert "'a' was deleted" in command(*append)
    assert [row["type"] for row in json.loads(command("read", "--output", "json"))] == ["moldau.deleted"]


def test_a_watched_view_is_rebuilt_after_an_edit_unless_events_are_gone(
    broker: str, capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for factor in 1, 2, 3:
        edited = SHOP.replace("payments", "fees").replace("+ recorded", f"+ {factor} * recorded")
        (tmp_path / f"fees_{factor}.py").write_text(edited)
    monkeypatch.chdir(tmp_path)

    def total(factor: int) -> int:
        view = [f"fees_{factor}:view", f"fees_{factor}:store", "--database", "sqlite:///view.db"]
        said(capsys, 0, "project", *view, "--once", "--watched", "-b", broker)
        with closing(sqlite3.connect("view.db")) as database:
            return database.execute("SELECT sum(amount) FROM sums").fetchone()[0]

    said(capsys, 0, "create", "fees", "-b", broker)
    said(capsys, 0, "append", "fees", "ann", '{"type": "paid", "amount": 7}', "--expected", "0", "-b", broker)
    assert (total(1), total(2)) == (7, 14)
    delete_records(connection_to(int(broker.rpartition(":")[2])), {("fees", 0): 1})
    assert total(3) == 14


def test_rebuild_if_lost_rebuilds_a_view_once_after_a_loss(
    broker: str, capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "tolls.py").write_text(SHOP.replace("payments", "tolls"))
    monkeypatch.chdir(tmp_path)
    project = ["project", "tolls:view", "tolls:store", "--database", "sqlite:///view.db", "--once", "-b", broker]
    said(capsys, 0, "create", "tolls", "-b", broker)
    said(capsys, 0, "append", "tolls", "ann", '{"type": "paid", "amount": 7}', "--expected", "0", "-b", broker)
    said(capsys, 0, *project)
    with closing(sqlite3.connect("view.db", isolation_level=None)) as database:
        database.execute("UPDATE sums SET amount = 99")
        database.execute("UPDATE moldau_projections SET position = '5'")
        assert "rebuild-if-lost" in said(capsys, 1, *project)[1]
        assert "rebuilding it" in said(capsys, 0, *project, "--rebuild-if-lost")[1]
        assert "events read 0" in said(capsys, 0, *project, "--rebuild-if-lost")[1]
        assert database.execute("SELECT * FROM sums").fetchall() == [("ann", 7)]
