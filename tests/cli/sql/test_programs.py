"""A SQL file as the PROGRAM of `moldau streams`, and in a platform."""

import json
from pathlib import Path

import pytest
from confluent_kafka import Producer

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.platform.parts.messages import PartKind, PartSpec
from moldau.cli.platform.parts.part_commands import prepare
from moldau.cli.platform.platform_file import InvalidPlatform, parse_platform
from tests.support.apps.platform_project import BROKER, Project
from tests.support.registry.confluent_serdes import serialized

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


@pytest.mark.slow
def test_a_check_reports_the_file_to_watch_and_the_topics_not_to_create(tmp_path):
    spec = PartSpec(PartKind.STREAMS, "streams.a", {"sql": "./shop.sql"})
    missing = prepare(spec)[0]
    assert missing.problems == ["streams.a.sql: shop.sql: No such file or directory"]
    assert str(tmp_path / "shop.sql") in missing.files
    Path("shop.sql").write_text(TABLE + VIEW)
    checked = prepare(spec)[0]
    assert (checked.application, checked.inputs, checked.created) == ("shop", ["bids"], ["total"])


@pytest.mark.large
def test_a_program_in_a_platform_waits_for_its_schema(tmp_path, capsys):
    def answer(*arguments):
        run(["sql", "-b", project.addresses["bootstrap"], *arguments, "--output", "name"])
        return capsys.readouterr().out.strip()

    Path("shop.sql").write_text("CREATE TABLE bids;" + VIEW)
    sections = '[registry]\nlistener = 0\n[topics.bids]\n[streams.totals]\nsql = "shop.sql"'
    with Project(tmp_path, BROKER + sections).cleaned_up() as project:
        project.start()
        project.wait_for(lambda: "waiting for a schema" in project.output, "its note")
        schema = json.dumps({"type": "record", "name": "Bid", "fields": [{"name": "price", "type": "long"}]})
        producer = Producer({"bootstrap.servers": project.addresses["bootstrap"]})
        producer.produce("bids", serialized(project.addresses["registry"], "AVRO", "bids", schema, {"price": 7}))
        assert producer.flush(30) == 0
        del producer
        assert answer("--file", "shop.sql") == "7"
        project.wait_for(lambda: answer("SELECT cents FROM latest('total')") == "7", "the view")
        assert project.stop() == 0
