"""`moldau mirror` between two brokers, and what the other commands do with a mirror."""

from __future__ import annotations

import json
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer

from moldau.cli.cluster.mirror import _confirm_promotion
from moldau.cli.common.errors import Exit
from moldau.client.mirrors.status import MirrorStatus
from moldau.core.base.errors import KafkaError
from moldau.core.offline.topic_reader import stored_layout
from moldau.core.protocol.mirrors import MIRRORING, ORPHANED, MirrorProblem, SyncReport
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.brokers.threaded_broker import ThreadedBroker, ThreadedCluster
from tests.support.cli.in_process import run_with_files
from tests.support.mirrors import mirror_control, start_mirror, wait_until_caught_up
from tests.support.peer import ApacheKafka
from tests.support.requirements import need_peer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WITH_TENANTS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
TOPICS = '[topics.orders]\npartitions = 1\nconfig = {"retention.ms" = 7000000, "min.insync.replicas" = 1}\n'


@pytest.fixture
def old(tmp_path: Path) -> Iterator[ThreadedBroker]:
    with ThreadedBroker(tmp_path / "old") as broker:
        moldau(broker, "apply -f - --set team --yes", stdin=TOPICS)
        moldau(broker, "produce orders", stdin="a\nb\n")
        yield broker


@pytest.fixture
def new(tmp_path: Path) -> Iterator[ThreadedBroker]:
    with ThreadedBroker(tmp_path / "new") as broker:
        yield broker


def moldau(broker: BrokerProcess, line: str, code: int = 0, *, stdin: str = "") -> str:
    """Run a command line, check its exit code, and return all that it has printed."""
    actual, out, err = run_with_files([*line.split(), "-b", broker.bootstrap], {}, stdin.encode())
    print(f"$ moldau {line}\n{err}{out.decode()}")
    assert actual == code
    return err + out.decode()


def test_a_mirror_is_created_changed_promoted_and_deleted(old: ThreadedBroker, new: ThreadedBroker) -> None:
    assert "no topic matches ord" in moldau(new, f"mirror create old --from {old.bootstrap} --topics ord")
    assert "already exists" in moldau(new, f"mirror create old --from {old.bootstrap}", 1)
    moldau(new, "mirror alter old --set state=stopping", 2)
    moldau(new, "mirror alter old --reset topics --throttle 5MB")
    wait_until_caught_up(new.bootstrap)
    status = json.loads(moldau(new, "mirror status old --output json"))
    assert status["topics"] == [{"topic": "orders", "partitions": 1, "state": "copying", "lag": 0, "lag_seconds": 0}]
    assert status["settings"]["max.bytes.per.second"] == "5000000"
    status = json.loads(moldau(new, "mirror alter old --throttle 0 --output json"))
    assert status["settings"]["max.bytes.per.second"] == "0"
    assert "because mirror old copies it" in moldau(new, "produce orders", 1, stdin="c\n")
    assert "read-only copy" in moldau(new, "topic describe orders")
    assert "copies orders again" in moldau(new, "topic delete orders --dry-run")
    assert "--delete-topics" in moldau(new, "mirror delete old", 1)
    assert "pass --yes" in moldau(new, "mirror promote old", 2)
    assert "is promoted." in moldau(new, "mirror promote old --yes --quiet-time 0")
    assert "is promoted." in moldau(new, "mirror promote old")
    assert moldau(new, "mirror list").split()[-4:] == ["promoted", "-", "-", "-"]
    assert "promoted" in moldau(new, "mirror status old")
    assert "mirror delete old`" in moldau(new, "mirror alter old --throttle 1MB", 1)
    assert "mirror delete old`" in moldau(new, f"mirror create old --from {old.bootstrap}", 1)
    moldau(new, "produce orders", stdin="c\n")
    moldau(new, "mirror delete old --delete-topics")
    moldau(new, "mirror status old", 3)
    assert "a\nb\nc\n" in moldau(new, "consume orders -o start --exit")


def test_a_wrong_address_leaves_no_mirror(new: ThreadedBroker) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert "refused" in moldau(new, f"mirror create old --from 127.0.0.1:{closed.getsockname()[1]}", 5)
    assert moldau(new, "mirror list --output name") == ""


@pytest.mark.external
def test_apache_kafka_cannot_have_a_mirror(tmp_path: Path, new: ThreadedBroker) -> None:
    need_peer()
    with ApacheKafka(tmp_path / "kafka") as kafka:
        assert "can only be the source" in moldau(kafka, f"mirror create old --from {new.bootstrap}", 1)
        assert "[mirrors" not in moldau(kafka, "export mirrors")


def test_a_forced_promotion_reports_what_it_has(old: ThreadedBroker, new: ThreadedBroker) -> None:
    producer = Producer({"bootstrap.servers": old.bootstrap, "transactional.id": "open", "log_level": 0})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("orders", b"c", timestamp=1_000_000_000_000)
    producer.flush()
    start_mirror(new.bootstrap, old.bootstrap)
    wait_until_caught_up(new.bootstrap)
    assert "moldau txn list" in moldau(new, "mirror promote old --yes --wait 0 --quiet-time 0", 5)
    old.stop()
    with mirror_control(new.bootstrap) as control:
        wait_until(lambda: control.status().problems)
    assert "NOT healthy" in moldau(new, "mirror status old", 6)
    assert "COPIED OFFSET" not in moldau(new, "mirror status old", 6)
    assert "COPIED OFFSET" in moldau(new, "mirror status old --partitions", 6)
    assert "promote old --force" in moldau(new, "mirror promote old --yes --timeout 2", 5)
    report = moldau(new, "mirror promote old --yes --force")
    (row,) = [line.split() for line in report.splitlines() if line.startswith("orders")]
    assert (row[:4], row[-1]) == (["orders", "0", "3", "3"], "1")
    assert row[4] == "2001-09-09T01:46:40+00:00"
    assert "mirror" not in moldau(new, "export")
    assert stored_layout("orders", [str(new.data_dir)]).configs == {"retention.ms": "7000000"}


@pytest.mark.parametrize("problems", [[], [MirrorProblem("cannot reach the source")]])
def test_a_promotion_warns_of_members_only_at_a_reachable_source(
    problems: list[MirrorProblem], capsys: pytest.CaptureFixture[str]
) -> None:
    status = MirrorStatus(MIRRORING, [], [SyncReport("", problems)], active_groups=("billing",))
    _confirm_promotion("old", status, force=True, yes=True)
    assert ("billing" in capsys.readouterr().err) == (not problems)


def test_a_recreated_topic_is_reported_with_its_repair(old: ThreadedBroker, new: ThreadedBroker) -> None:
    start_mirror(new.bootstrap, old.bootstrap)
    wait_until_caught_up(new.bootstrap)
    moldau(old, "topic delete orders --yes")
    moldau(old, "topic create orders")
    assert "`moldau mirror repair old`" in moldau(new, "mirror promote old --yes", 1)
    with mirror_control(new.bootstrap) as control:
        wait_until(lambda: control.status().partitions[0].state == ORPHANED)
    assert "Deleted at the source" not in moldau(new, "mirror status old", 6)


def test_the_same_file_applies_before_during_and_after_a_mirror(old: ThreadedBroker, new: ThreadedBroker) -> None:
    apply = "apply -f - --set team --yes --prune"
    both = f'{TOPICS}[mirrors.old]\nfrom = "{old.bootstrap}"\n'
    assert "moldau mirror repair old" in moldau(new, apply, stdin=both + 'topics = "ord.*"')
    assert "1 topic copied again" in moldau(new, "mirror repair old --yes")
    assert "a\nb\n" in moldau(new, "consume orders -o start --exit")
    assert "1 of 1 changes" in moldau(new, apply, stdin=both)
    exported = moldau(new, "export").partition("\n")[2]
    assert "[mirrors.old]" in exported
    assert "moldau.mirror" not in exported
    assert "nothing to change" in moldau(new, apply, stdin=exported)
    changed = both.replace("partitions = 1", "partitions = 2").replace("7000000", "8000000")
    assert moldau(new, apply, stdin=changed).count("stays as it is") == 2
    assert "nothing to change" in moldau(new, apply, stdin="topics = {}")
    moldau(new, "mirror promote old --yes --quiet-time 0")
    assert "2 of 2 changes" in moldau(new, apply, stdin=changed)
    assert "mirror old is promoted, and copies nothing" in moldau(new, apply, stdin=changed)
    assert "- mirror old" in moldau(new, apply, stdin="topics = {}")
    assert "a\nb\n" in moldau(new, "consume orders -o start --exit")


@pytest.mark.parametrize("loss", ["topic", "source"])
def test_repair_keeps_a_topic_that_the_source_loses_during_the_prompt(
    old: ThreadedBroker, new: ThreadedBroker, monkeypatch: pytest.MonkeyPatch, loss: str
) -> None:
    moldau(new, "produce orders", stdin="local\n")
    assert "moldau mirror repair old" in moldau(new, f"mirror create old --from {old.bootstrap}", 6)
    lose = old.stop if loss == "source" else lambda: moldau(old, "topic delete orders --yes")
    monkeypatch.setattr("moldau.cli.cluster.mirror.confirm", lambda question, yes: lose())
    assert "nothing was deleted" in moldau(new, "mirror repair old", 1)
    assert "local\n" in moldau(new, "consume orders -o start --exit")


def test_repair_replaces_a_tenants_schemas_despite_a_narrow_pattern(tmp_path: Path) -> None:
    with ThreadedBroker(tmp_path / "old", WITH_TENANTS) as old, ThreadedBroker(tmp_path / "new", WITH_TENANTS) as new:
        for broker, value in ((old, "source\n"), (new, "local\n")):
            moldau(broker, "tenant create red")
            moldau(broker, "topic create red._schemas")
            moldau(broker, "produce red._schemas", stdin=value)
        assert "moldau mirror repair old" in moldau(new, f"mirror create old --from {old.bootstrap} --topics ord", 6)
        assert "1 topic copied again" in moldau(new, "mirror repair old --yes")
        assert "source\n" in moldau(new, "consume red._schemas -o start --exit")


def test_the_way_back_replaces_a_diverged_topic(old: ThreadedBroker, new: ThreadedBroker) -> None:
    start_mirror(new.bootstrap, old.bootstrap)
    wait_until_caught_up(new.bootstrap)
    moldau(new, "mirror promote old --yes --force")
    moldau(old, "produce orders", stdin="lost\n")
    moldau(new, "produce orders", stdin="c\n")
    assert "diverged" in moldau(old, f"mirror create back --from {new.bootstrap}", 6)
    assert "nothing to change" in moldau(old, "apply -f - --set team --yes --prune", stdin="topics = {}")
    assert "only good copy" in moldau(old, "mirror status back", 6)
    plan = moldau(old, "mirror repair back --dry-run")
    assert all(text in plan for text in ("OFFSETS", "partition 0: ", "only good copy"))
    assert "To save a topic" in moldau(old, "mirror repair back --yes")
    assert "a\nb\nc\n" in moldau(old, "consume orders -o start --exit")
    moldau(old, "mirror delete back --delete-topics --yes")
    assert "orders" not in moldau(old, "topic list")


def test_a_purged_topic_is_recovered_from_its_copy(old: ThreadedBroker, new: ThreadedBroker) -> None:
    moldau(old, "topic create _schemas")
    start_mirror(new.bootstrap, old.bootstrap)
    wait_until_caught_up(new.bootstrap)
    assert "erased in the background" in moldau(old, "topic delete orders --purge --yes")
    only_orders = {"topics": "orders", "topics.exclude": "_schemas", "sync.acls": "false"}
    start_mirror(old.bootstrap, new.bootstrap, only_orders, name="back")
    moldau(old, "mirror promote back --yes --quiet-time 0")
    assert "a\nb\n" in moldau(old, "consume orders -o start --exit")
    moldau(old, "produce orders", stdin="c\n")
    with mirror_control(new.bootstrap) as control:
        wait_until(lambda: control.status().conflicts or control.status().copied_offsets["orders", 0] == 3)
        if control.status().conflicts:  # the mirror stops if it has seen the source's topic while that was incomplete
            moldau(new, "mirror repair old --yes")
    assert wait_until_caught_up(new.bootstrap).copied_offsets["orders", 0] == 3


@pytest.mark.external  # it waits for real timeouts
def test_three_brokers_notice_a_frozen_source_and_promote_after_a_failover(tmp_path: Path) -> None:
    with MoldauBroker(tmp_path / "old") as old, ThreadedCluster(tmp_path / "new", WITH_TENANTS) as cluster:
        controller = cluster.nodes[cluster.active_controller()]
        new = next(node for node in cluster.nodes.values() if node is not controller)
        moldau(old, "topic create orders payments -p 6")
        moldau(old, "produce orders", stdin="a\n")
        moldau(new, "tenant create red")
        moldau(new, "topic create red.orders")
        moldau(new, f"mirror create old --from {old.bootstrap} --tenant red --set replication.factor=3", 6)
        moldau(new, "mirror repair old --yes")
        moldau(old, "topic delete payments --yes")
        wait_until_caught_up(new.bootstrap)
        assert "Deleted at the source" in moldau(new, "mirror alter old --set sync.interval.ms=200")
        os.kill(old.pid, signal.SIGSTOP)
        try:
            with mirror_control(new.bootstrap) as control:
                wait_until(lambda: control.status().problems)
            assert "does not respond" in moldau(new, "mirror status old", 6)
            controller.stop()
            moldau(new, "mirror promote old --force --yes")
        finally:
            os.kill(old.pid, signal.SIGCONT)
        moldau(new, "produce red.orders", stdin="b\n")


def test_topics_are_promoted_one_team_at_a_time(old: ThreadedBroker, new: ThreadedBroker) -> None:
    moldau(old, "produce payments", stdin="p\n")
    moldau(new, f"mirror create old --from {old.bootstrap}")
    promote = "mirror promote old --yes --quiet-time 0"
    assert "no topic that matches ord" in moldau(new, f"{promote} --topics ord", Exit.NOT_FOUND)
    moldau(new, f"{promote} --topics (", Exit.USAGE)
    for _ in range(2):
        assert "that match ord.* are promoted, and writable" in moldau(new, f"{promote} --topics ord.*")
    moldau(new, "produce orders", stdin="c\n")
    moldau(old, "produce payments", stdin="q\n")
    assert wait_until_caught_up(new.bootstrap).copied_offsets == {("payments", 0): 2}
    with mirror_control(new.bootstrap) as control:
        control.alter({"promoting.topics": "pay.{5}"})
        with pytest.raises(KafkaError, match="unfinished promotion"):
            control.alter({"state": "stopping"})
    assert "--topics 'pay.{5}'" in moldau(new, "mirror status old", Exit.CHECK_FAILED)
    assert "--topics 'pay.{5}'" in moldau(new, promote, 1)
    assert "by force" in moldau(new, promote + " --topics pay.{5} --force")
    assert "by force" not in moldau(new, promote)


def test_a_partial_promotion_into_a_tenant_explains_names_and_new_subjects(old: ThreadedBroker, tmp_path: Path) -> None:
    moldau(old, "topic create _schemas")
    with ThreadedBroker(tmp_path / "new", WITH_TENANTS) as new:
        moldau(new, "tenant create red")
        start_mirror(new.bootstrap, old.bootstrap, {"tenant": "red", "topics": "orders"})
        wait_until_caught_up(new.bootstrap)
        assert "such as: orders\n" in moldau(new, "mirror promote old --topics red.orders", Exit.NOT_FOUND)
        assert "--set schemas.subjects=" in moldau(new, "mirror promote old --topics orders", Exit.USAGE)
