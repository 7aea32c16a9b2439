"""Recovering and purging deleted tiered topics."""

import json
import re
import shlex
from datetime import UTC, datetime, timedelta

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.config import Connection
from moldau.client.mirrors.mirror_admin import create_mirror
from moldau.client.model import LATEST
from moldau.client.net.broker_pool import BrokerPool
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import (
    QUICK_STAMPS,
    TIERED,
    TieredTopic,
    objects,
    tiered_settings,
    wait_for_problem,
)

pytestmark = pytest.mark.slow


def uploaded(broker, name, count=100):
    make_topic(broker.bootstrap, name, configs=TIERED)
    (topic := TieredTopic(broker.bootstrap, name)).write(range(count))
    topic.wait_remote(count)
    return topic


def test_a_deleted_topic_is_restored_after_a_restart_and_a_reuse_of_its_name(tmp_path, capsys):
    folder = tmp_path / "archive"
    bucket = f"-X moldau.remote.storage.url=file://{folder}"

    def deleted_ids():
        assert run(["remote", "list", *bucket.split(), "--output", "json"]) == Exit.OK
        return {row["id"] for row in json.loads(capsys.readouterr().out) if row["purge_at"]}

    with ThreadedBroker(tmp_path / "node", tiered_settings(folder) | QUICK_STAMPS) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        topic = uploaded(broker, "logs", 200)
        assert "in remote storage stay" in moldau("topic delete logs --yes")
        wait_until(deleted_ids, "the bucket shows the deletion")
        (first,) = deleted_ids()
        broker.configs["moldau.remote.delete.delay.ms"] = "1"
        broker.restart()
        uploaded(broker, "logs")
        restore = f"remote restore logs --id={first} {bucket}"
        assert "with another id" in moldau(restore, Exit.ERROR)
        moldau("topic delete logs --yes")
        wait_until(lambda: len(list((folder / "topics" / "logs").iterdir())) == 1, "only the second topic expires")
        moldau(restore)
        topic.write(range(200, 300))
        topic.wait_remote(300)
        assert (topic.read(), deleted_ids()) == (list(range(300)), set())


@pytest.mark.parametrize("command", ["topic delete logs --yes", "apply -f empty.toml --prune --yes"])
def test_a_deletion_names_the_deadline_and_a_command_that_erases_the_objects(tmp_path, capsys, monkeypatch, command):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty.toml").write_text("[topics.other]")
    (tmp_path / "logs.json").write_text(json.dumps({"topics": {"logs": {"config": TIERED}}}))
    folder = tmp_path / "archive"
    settings = tiered_settings(folder) | QUICK_STAMPS | {"moldau.remote.delete.delay.ms": "7200000"}
    with ThreadedBroker(tmp_path / "node", settings) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        topic = TieredTopic(broker.bootstrap, "logs")
        moldau("apply -f logs.json --yes")
        topic.write(range(100))
        topic.wait_remote(100)
        deadline, advice = re.search(r"until (.*) UTC.* run `moldau (.*?)`", moldau(command)).groups()
        assert timedelta(hours=1) < datetime.fromisoformat(f"{deadline}Z") - datetime.now(UTC) <= timedelta(hours=2)
        assert broker.bootstrap in advice
        assert run(shlex.split(advice)) == Exit.OK
        wait_until(lambda: not objects(folder), "nothing is left")


def test_restoring_all_topics_includes_deleted_ones_only_on_request(tmp_path, capsys):
    folder = tmp_path / "archive"
    restore = f"remote restore --all -X moldau.remote.storage.url=file://{folder}"
    with ThreadedBroker(tmp_path / "old", tiered_settings(folder)) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        for name in ("clash", "gone", "logs"):
            uploaded(broker, name)
        moldau("topic delete gone --yes")
        wait_until(lambda: objects(folder, "deleted.json"), "the bucket shows the deletion")
        assert moldau.json(restore) == []
    with ThreadedBroker(tmp_path / "new", tiered_settings(folder)) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        moldau(f"{restore} logs", Exit.USAGE)
        moldau("topic create clash")
        assert [row["topic"] for row in moldau.json(restore, Exit.ERROR)] == ["logs"]
        assert "skipped: a deleted topic gone" in moldau.err
        assert moldau("topic delete clash --yes") == ""
        assert [row["end"] for row in moldau.json(f"{restore} --include-deleted")] == [100] * 3
        assert "Without a takeover, it is purged" in moldau.err


def test_a_mirror_that_takes_over_the_bucket_leaves_the_objects_of_its_source_alone(tmp_path, capsys):
    settings = tiered_settings(folder := tmp_path / "archive")
    with ThreadedBroker(tmp_path / "source", settings) as source:
        uploaded(source, "logs")
        originals = set(objects(folder, "*.log"))
        with ThreadedBroker(tmp_path / "mirror", settings) as target:
            moldau = Commands(target.bootstrap, capsys)
            copy = TieredTopic(target.bootstrap)
            with BrokerPool(Connection.build(target.bootstrap, "")) as brokers:
                create_mirror(brokers, "old", {"bootstrap.servers": source.bootstrap})
            wait_until(lambda: copy.offset(LATEST) == 100, "the topic is copied")
            source.stop()
            moldau("topic alter logs -X remote.storage.enable=true -X local.retention.bytes=0")
            advice = wait_for_problem(target.bootstrap, "belongs to cluster").reason
            moldau(advice.partition("`moldau ")[2].partition("`")[0])
            copy.wait_remote(100)
            folder_id = moldau.json("topic describe logs")["configs"]["moldau.remote.folder.id"]
            moldau("topic delete logs --yes")
            moldau(f"remote restore logs --id={folder_id} -X moldau.remote.storage.url=file://{folder}")
            assert copy.read() == list(range(100))
            assert set(objects(folder, "*.log")) > originals
            moldau("topic delete logs --purge --yes")
            wait_until(lambda: set(objects(folder, "*.log")) == originals, "only the copy is purged")
