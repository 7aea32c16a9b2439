"""A SQL file as the PROGRAM of `moldau streams`, and in a platform."""

import json
import signal
import subprocess
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import click
import pytest

from moldau.cli.common import readiness
from moldau.cli.common.errors import Exit
from moldau.cli.common.platform_file import InvalidPlatform, PartKind, parse_platform
from moldau.cli.main import run
from moldau.cli.platform.parts.messages import PartSpec
from moldau.cli.platform.parts.part_commands import prepare
from moldau.cli.sql import command
from moldau.cli.sql.programs import load_when_registered
from moldau.client.config import Connection
from moldau.client.pipeline.parts import PartAddress
from moldau.console.forms.produce_form import send
from moldau.serialization.schemas import parse
from moldau.serialization.wire_format import prefix
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.connect_cluster import committed_records
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.brokers.process import clean_environment
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.cli.projects import MOLDAU
from tests.support.clients.producing import produce
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api
from tests.support.wire.topic_admin import make_topics

REGISTRY_URL = "schema.registry.url"
BID = {"type": "record", "name": "Bid", "fields": [{"name": "price", "type": "long"}]}
TABLE = "CREATE TABLE bids (price BIGINT);\n"
VIEW = "CREATE MATERIALIZED VIEW total AS SELECT sum(price) AS cents FROM bids;"


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "code", "printed"),
    [
        (TABLE + VIEW, Exit.OK, "write total"),
        (TABLE + VIEW.replace("price", "prize"), Exit.USAGE, "error: shop.sql, line 2, column 46"),
        (TABLE + "FROM bids", Exit.USAGE, "CREATE MATERIALIZED VIEW"),
        ("", Exit.USAGE, "has no materialized view"),
    ],
)
def test_a_file_is_described_or_rejected_with_its_place(script, code, printed, capsys):
    Path("shop.sql").write_text(script, "utf-8-sig", newline="\r\n")
    assert run(["streams", "describe", "shop.sql"]) == code
    assert printed in "".join(capsys.readouterr())


@pytest.mark.parametrize("section", [{"sql": "FROM t"}, {"sql": "a.sql", "app": "a:app"}])
def test_a_section_names_one_program(section):
    with pytest.raises(InvalidPlatform, match=r"streams\.a\.sql"):
        parse_platform("platform.toml", {"broker": {}, "streams": {"a": section}}, (), {})


def test_a_section_with_a_file_needs_no_app():
    platform = parse_platform("platform.toml", {"broker": {}, "streams": {"a": {"sql": "a.sql"}}}, (), {})
    assert [part.values for part in platform.sections if part.kind is PartKind.STREAMS] == [{"sql": "a.sql"}]


@pytest.mark.slow
@pytest.mark.parametrize("query", ["SELECT DISTINCT price > 0 FROM bids", "FROM bids UNION ALL FROM bids"])
def test_a_final_order_by_only_adds_a_note(query, capsys):
    outputs = []
    for order in "", "ORDER BY 1 DESC":
        Path("shop.sql").write_text(f"{TABLE} CREATE MATERIALIZED VIEW v AS {query} {order}")
        assert run(["streams", "describe", "shop.sql"]) == Exit.OK
        outputs.append(capsys.readouterr())
    assert outputs[0].out == outputs[1].out
    assert outputs[1].err.startswith("note: shop.sql, line")


@pytest.mark.slow
def test_a_process_runs_a_file_and_writes_its_view(tmp_path):
    Path("shop.sql").write_text(TABLE + VIEW)
    with InProcessBroker(tmp_path / "data", SMALL_INTERNAL_TOPICS) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topics(connection.bootstrap, ["bids"])
        produce(connection, "bids", ['{"price": 7}', '{"price": 5}'])
        options = ["--once", "-b", connection.bootstrap, "-X", "state.dir=state"]
        subprocess.run([*MOLDAU, "streams", "run", "shop.sql", *options], env=clean_environment(), check=True)
        assert json.loads(committed_records(connection, "total")[-1][1]) == {"cents": 12}


@pytest.mark.slow
def test_a_check_reports_the_file_to_watch_and_the_topics_not_to_create(tmp_path):
    spec = PartSpec(PartKind.STREAMS, "streams.a", {"sql": "./shop.sql"})
    missing = prepare(spec)[0]
    assert missing.problems == ["streams.a.sql: shop.sql: No such file or directory"]
    assert str(tmp_path / "shop.sql") in missing.files
    Path("shop.sql").write_text(TABLE + VIEW)
    checked = prepare(spec)[0]
    assert (checked.application, checked.inputs, checked.created) == ("shop", ["bids"], ["total"])


@pytest.fixture
def registry():
    """A registry that still lacks the schema which shop.sql needs."""
    Path("shop.sql").write_text("CREATE TABLE bids;" + VIEW)
    with closing(Api(MemoryTopic())) as api:
        api.url = f"http://{api.listener.address}"
        yield api


@pytest.mark.slow
def test_a_check_finds_the_topics_of_a_program_whose_schema_is_missing(registry):
    checked = prepare(PartSpec(PartKind.STREAMS, "streams.a", {"sql": "shop.sql", REGISTRY_URL: registry.url}))[0]
    assert (checked.problems, checked.application, checked.inputs) == ([], "shop", ["bids"])
    assert checked.outputs == checked.created == ["total"]


@pytest.mark.slow
def test_a_program_waits_for_its_schema_and_says_so_once(registry, monkeypatch, capsys):
    pauses = []
    manager = Mock()

    def pause(_flag, seconds):
        pauses.append(seconds)
        if len(pauses) == 2:
            registry.register("bids-value", json.dumps(BID))

    monkeypatch.setattr(ShutdownFlag, "wait", pause)
    monkeypatch.setattr(readiness, "service_manager", lambda: manager)
    app = load_when_registered("shop.sql", {REGISTRY_URL: registry.url})
    assert (list(app.plan().outputs), len(pauses)) == (["total"], 2)
    assert capsys.readouterr().err.count("waiting for a schema") == 1
    problem, ready = (call.args[0] for call in manager.send.call_args_list)
    assert (problem.partition("=")[0], "bids" in problem, ready) == (readiness.PROBLEM, True, "READY=1")


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "code"), [([], Exit.OK), (["--once"], Exit.ERROR)])
def test_a_signal_ends_the_wait_for_a_schema_and_a_single_run_does_not_wait(registry, flags, code, monkeypatch, capsys):
    monkeypatch.setattr(ShutdownFlag, "wait", lambda *_: signal.raise_signal(signal.SIGTERM))
    with refusing_port() as port:
        options = ["-b", f"127.0.0.1:{port}", "-X", f"{REGISTRY_URL}={registry.url}", *flags]
        assert run(["streams", "run", "shop.sql", *options]) == code
    assert ("waiting for a schema" in capsys.readouterr().err) == (not flags)


@pytest.mark.slow
def test_a_query_uses_the_registry_and_the_programs_of_the_platform(registry, tmp_path, monkeypatch, capsys):
    addresses = {"registry": registry.url, "streams.totals": "http://127.0.0.1:1"}
    monkeypatch.setattr(command, "platform_at", lambda _: SimpleNamespace(addresses=addresses, feeds_dir=""))
    with InProcessBroker(tmp_path / "data") as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        schema_id = registry.register("bids-value", json.dumps(BID))
        make_topics(connection.bootstrap, ["bids"])
        send(connection, "bids", None, prefix(schema_id) + parse("AVRO", json.dumps(BID)).encode({"price": 7}), [])
        assert run(["sql", "-b", connection.bootstrap, "--file", "shop.sql", "--output", "name"]) == Exit.OK
    assert capsys.readouterr().out == "7\n"
    programs = []
    listing = click.command()(lambda: programs.extend(command._programs((), connection)))
    assert run([], listing) == Exit.OK
    assert programs == [PartAddress("totals", addresses["streams.totals"])]
