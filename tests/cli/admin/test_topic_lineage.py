"""`moldau topic lineage`, alone and in a project."""

from __future__ import annotations

import json

import pytest

from moldau.cli.admin.topic_lineage import platform_worker
from moldau.cli.common.errors import Exit
from moldau.cli.common.platform_socket import RunningPlatform
from moldau.client.config import Connection
from tests.support.apps.platform_project import BROKER, Project
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.cli.in_process import run_in_process
from tests.support.column_copies import RULES, create_shop
from tests.support.tenants import tenant_broker

PLATFORM = f"""
defaults = "0.6"
{BROKER}
[connect]
listener = 0
"offset.storage.partitions" = 1
[console]
listener = 0
[sql]
listener = 0
[topics.customers]
partitions = 1
[streams.shop]
sql = "shop.sql"
[connectors.crm]
"connector.class" = "JdbcSink"
topics = "contacts"
"connection.url" = "jdbc:sqlite:crm.db"
"""
PROGRAM = """
CREATE TABLE customers (id INT, email TEXT);
CREATE MATERIALIZED VIEW contacts AS SELECT id, lower(email) AS address FROM customers;
"""


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory):
    with InProcessBroker(tmp_path_factory.mktemp("shop"), SMALL_INTERNAL_TOPICS) as broker:
        create_shop(Connection.build(f"127.0.0.1:{broker.port}", ""))
        yield f"127.0.0.1:{broker.port}"


def lineage(*arguments, **variables):
    return run_in_process(["topic", "lineage", *arguments], variables)


def masks_of(*arguments, **variables):
    code, out, err = lineage("customers", "email", "--output", "json", *arguments, **variables)
    assert code == Exit.OK, err
    return {row["name"]: row["mask"] for row in json.loads(out)}


def test_the_table_ends_with_a_warning_about_kafka_clients(bootstrap):
    code, out, err = lineage("contacts", "address", "-b", bootstrap)
    assert (code, out.splitlines()) == (
        Exit.OK,
        [
            "NAME      KIND   MASK        WHERE",
            "contacts  view   not masked  column address",
            "domains   topic  not masked  column domain, key, header to",
            "crm       sink   in clear    reads contacts",
        ],
    )
    assert "No masking rules are given" in err
    assert "does not restrain a Kafka client" in err.splitlines()[-1]


def test_the_option_overrides_the_set_of_defaults(bootstrap, tmp_path):
    (tmp_path / "masks.toml").write_text(RULES)
    options = ["-b", bootstrap, "--masking", str(tmp_path / "masks.toml")]
    assert masks_of(*options)["contacts"] == "not masked"
    assert masks_of(*options, MOLDAU_DEFAULTS="0.7")["contacts"] == "masked"
    assert masks_of(*options, "--follow-origins", "false", MOLDAU_DEFAULTS="0.7")["contacts"] == "not masked"


def test_a_misspelt_column_fails(bootstrap):
    expected = "error: the topic contacts has no column adress; did you mean address?\n"
    assert lineage("contacts", "adress", "-b", bootstrap) == (Exit.NOT_FOUND, "", expected)


def test_a_worker_that_is_down_gets_a_note(bootstrap):
    with refusing_port() as port:
        options = ["-b", bootstrap, "--connect", f"http://127.0.0.1:{port}", "--output", "name"]
        code, out, err = lineage("contacts", "address", *options)
    assert (code, out) == (Exit.OK, "contacts\ndomains\ncrm\n")
    assert "The Connect worker cannot be read" in err


def test_a_tenant_is_not_shown_the_sinks_of_another_tenants_platform(tmp_path):
    with tenant_broker(tmp_path, plain=True) as site:
        platform = RunningPlatform("", addresses={"connect": "URL"}, client=site.connection("red/admin").settings)
        workers = [platform_worker(platform, site.connection(user)) for user in ("red/admin", "root", "blue/admin")]
    assert workers == ["URL", "URL", ""]


@pytest.mark.slow
def test_a_project_supplies_its_masks_and_its_servers_name_the_exposure(tmp_path, monkeypatch):
    project = Project(tmp_path, PLATFORM)
    (tmp_path / "shop.sql").write_text(PROGRAM)
    (tmp_path / "masks.toml").write_text(RULES)
    warning = "warning: not masked: view contacts: column address"
    with project.cleaned_up():
        project.start("--set", "console.masking=masks.toml")
        project.wait_for(lambda: project.output.count(warning) == 2, "the warnings of the console and the port")
        monkeypatch.chdir(tmp_path / "logs")
        assert masks_of() == {"customers": "masked", "contacts": "not masked", "crm": "in clear"}
        assert project.stop() == Exit.OK
