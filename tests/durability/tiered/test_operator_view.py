"""What the metrics, `cluster health`, `doctor`, `topic describe` and the console show of a tiered topic."""

import json
from contextlib import contextmanager

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.config import Connection
from moldau.client.diagnostics.remote_health import remote_problems
from tests.support.brokers.ports import free_port
from tests.support.brokers.tenant_broker import TenantBroker
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.console.asgi_client import Web
from tests.support.deploy.metrics_scrape import Samples, ask
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import FIRST_MS, TIERED, TieredTopic, objects, tiered_settings

pytestmark = pytest.mark.slow

TOPIC = "kafka_server_brokertopicmetrics_"


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def port():
    return free_port()


@pytest.fixture
def broker(tmp_path, folder, port):
    with ThreadedBroker(
        tmp_path / "node", {**tiered_settings(folder), "moldau.metrics.listener": f"127.0.0.1:{port}"}
    ) as node:
        yield node


@pytest.fixture
def topic(broker):
    make_topic(broker.bootstrap, "logs", configs=TIERED)
    written = TieredTopic(broker.bootstrap)
    written.write(range(200))
    written.wait_remote(200)
    return written


@pytest.fixture
def moldau(broker, capsys):
    return Commands(broker.bootstrap, capsys)


@pytest.fixture
def metric(port):
    return lambda name, **labels: Samples(ask("127.0.0.1", port, "/metrics").body).get(name, **labels)


@contextmanager
def outage(folder):
    link = folder.with_name("link")
    away = folder.rename(folder.with_name("away"))
    folder.write_text("not a folder")
    yield
    link.symlink_to(away)
    link.replace(folder)


def console_page(broker, path):
    with Web({"here": broker.bootstrap}) as web:
        return web.get(path).text


def test_local_and_remote_sizes_are_shown(broker, topic, folder, moldau, metric):
    size = sum(path.stat().st_size for path in objects(folder) if path.suffix == ".log")
    assert metric(f"{TOPIC}remotelogsizebytes", topic="logs") == metric(f"{TOPIC}remotecopybytes_total") == size
    assert topic.read() == list(range(200))
    assert metric(f"{TOPIC}remotefetchbytes_total") == metric("moldau_remote_cache_bytes") == size
    (row,) = moldau.json("topic describe logs")["partitions"]
    assert (row["start"], row["local_start"], row["local_bytes"], row["remote_bytes"]) == (0, 200, 0, size)
    moldau("topic create plain")
    moldau("topic describe logs plain")
    assert moldau.out.count("REMOTE BYTES") == 1
    assert "Local size Remote size" in console_page(broker, "/topics")
    partitions = console_page(broker, "/topics/logs/partitions")
    assert "0 B local" in partitions
    assert "Records in remote storage stay" in partitions
    assert f"200 0 B {size / 1024:.1f} KiB" in partitions
    assert "emote" not in console_page(broker, "/topics/plain/partitions")


def test_an_outage_is_reported_once_and_fails_no_probe(broker, topic, folder, moldau, metric, port, capsys):
    with outage(folder):
        moldau("topic create more -p 3 -X remote.storage.enable=true")
        topic.write(range(200, 400))
        wait_until(lambda: metric("moldau_remote_blocked_partitions") == 4, "all are blocked")
        assert metric(f"{TOPIC}remotecopylagbytes") > 8192
        assert metric(f"{TOPIC}remotecopylagsegments", topic="logs") >= 3
        assert metric("moldau_remote_failures_total") >= 4
        (problem,) = moldau.json("cluster health", Exit.CHECK_FAILED)["remote_storage"]
        assert (problem["kind"], problem["partitions"]) == ("upload", ["logs-0", "more-0", "more-1", "more-2"])
        run(["doctor", "-b", broker.bootstrap, "--output", "ndjson"])
        checks = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
        assert [row["status"] for row in checks if row["check"] == "tiered storage"] == ["fail"]
        assert "nothing is uploaded or deleted for logs-0" in console_page(broker, "/overview")
        assert {ask("127.0.0.1", port, path).status for path in ("/livez", "/readyz", "/readyz/replicas")} == {200}
        moldau("topic delete more --yes")
        wait_until(lambda: metric("moldau_remote_purge_blocked"), "the purge fails")
        moldau("cluster health", Exit.CHECK_FAILED)
        assert "the objects of the deleted topic more/" in moldau.out
    wait_until(lambda: run(["cluster", "health", "-b", broker.bootstrap]) == Exit.OK, "it is healthy")
    topic.wait_remote(400)
    assert metric(f"{TOPIC}remotecopylagsegments") == 0


def test_a_start_during_an_outage_reports_the_lag_but_no_remote_size(broker, topic, folder, metric, port):
    with outage(folder):
        broker.restart()
        topic.write(range(200, 400))
        assert metric(f"{TOPIC}remotecopylagsegments", topic="logs") >= 3
        assert f"\n{TOPIC}remotelogsizebytes" not in ask("127.0.0.1", port, "/metrics").body


@pytest.mark.parametrize("victim", ["0000.log", "manifest.json"])
def test_unreadable_records_are_reported(broker, topic, folder, moldau, metric, victim):
    broker.stop()
    min(path for path in objects(folder) if path.name.endswith(victim)).write_text("damaged")
    broker.start()
    assert topic.offset(FIRST_MS) is None
    moldau("cluster health", Exit.CHECK_FAILED)
    assert "remote records cannot be read for logs-0 (broker 1)" in moldau.out
    assert victim in moldau.out
    assert metric("moldau_remote_unreadable_partitions") == 1


def test_a_tenant_sees_sizes_but_not_the_reason_of_a_problem(tmp_path, folder, capsys):
    with TenantBroker(tmp_path / "node", tiered_settings(folder)) as broker:
        make_topic(broker.bootstrap, "logs", configs=TIERED)
        topic = TieredTopic(broker.bootstrap)
        connection = Connection.build(broker.bootstrap, "")
        topic.write(range(100))
        topic.wait_remote(100)
        assert Commands(broker.bootstrap, capsys).json("topic describe logs")["partitions"][0]["remote_bytes"] > 12_000
        with outage(folder):
            topic.write(range(100, 200))
            wait_until(lambda: remote_problems(connection), "it is reported")
            (problem,) = remote_problems(connection)
    assert problem.partitions == ["logs-0"]
    assert problem.reason == "remote storage has a problem: tell the cluster's operator"


def test_a_restore_does_not_advise_deleting_the_original(topic, folder, moldau):
    printed = moldau(f"remote restore logs -X moldau.remote.storage.url=file://{folder}", Exit.ERROR)
    assert "delete the original: that also deletes its remote records" in printed
