"""Bad clusters, one after the other; real ones are in tests/interop/commands/test_doctor.py."""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.cli.diagnostics import doctor_cluster
from moldau.cli.diagnostics.doctor_cluster import (
    AdvertisedAddress,
    addresses,
    cluster,
    is_local,
    log_dirs,
    partitions,
    protocol,
    skew,
)
from moldau.cli.diagnostics.doctor_findings import CheckStatus
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.quorum import QuorumInfo, QuorumNodeInfo, nodes
from moldau.client.config import Connection
from moldau.core.base.errors import some_of
from moldau.core.base.files import OsFiles
from moldau.testing.full_disk import FullDisk
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port, refusing_port
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until


def connection(port: int) -> Connection:
    return Connection.build(f"127.0.0.1:{port}", "", timeout_s=1.0)


def test_a_closed_port_fails_the_bootstrap_check() -> None:
    with refusing_port() as port:
        (found,) = cluster(connection(port), write=False)
    assert (found.check, found.status) == ("bootstrap", CheckStatus.FAIL)


def test_a_listener_that_is_not_kafka_fails_the_metadata_check() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        bootstrap, metadata = cluster(connection(listener.getsockname()[1]), write=False)
    assert bootstrap.status is CheckStatus.OK
    assert (metadata.check, metadata.status) == ("metadata", CheckStatus.FAIL)


def test_the_protocol_check_reports_features_or_is_skipped(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        found = protocol(connection(broker.port))
        assert found.status is CheckStatus.OK
        assert "metadata.version" in found.found
    with refusing_port() as port:
        assert protocol(connection(port)).status is CheckStatus.SKIPPED
        over_tls = Connection.build(f"localhost:{port}", "", overrides={"security.protocol": "ssl"})
        assert protocol(over_tls).status is CheckStatus.SKIPPED


def dialled(host: str, port: int, timeout_s: float) -> str:
    return "the name is not known here" if host == "inside" else ""


@pytest.mark.parametrize(
    ("host", "bootstrap", "status"),
    [
        ("kafka.example", "kafka.example:9092", CheckStatus.OK),
        ("inside", "kafka.example:9092", CheckStatus.FAIL),
        ("localhost", "kafka.example:9092", CheckStatus.WARN),
        ("127.0.0.1", "localhost:9092,[::1]:9092", CheckStatus.OK),
        ("::1", "localhost:9092,other:9092", CheckStatus.WARN),
    ],
)
def test_an_unusable_advertised_address_gets_a_hint(host: str, bootstrap: str, status: CheckStatus) -> None:
    (found,) = addresses([AdvertisedAddress(1, host, 9092)], bootstrap, 1.0, dialled)
    assert (found.status, bool(found.hint)) == (status, status is not CheckStatus.OK)
    assert found.found.startswith(f"broker 1 at {host}:9092")


@pytest.mark.slow
def test_a_certificate_without_the_advertised_address_fails_with_a_hint(tmp_path: Path) -> None:
    site = Site(tmp_path / "certs", hosts=["localhost"])
    tls = {"security.protocol": "SSL", "ssl.ca.location": site.ca}
    with InProcessBroker(tmp_path / "data", site.settings()) as broker:
        found = cluster(Connection.build(f"localhost:{broker.port}", "", "", tls), write=False)
        (advertised,) = (each for each in found if each.check == "advertised")
    assert advertised.status is CheckStatus.FAIL
    assert "IP address mismatch" in advertised.found
    assert "certificate" in advertised.hint


def test_a_wrong_password_fails_the_login_check(tmp_path: Path) -> None:
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "connection.failed.authentication.delay.ms": "0",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": 'PlainLoginModule required user_alice="secret";',
    }
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "alice"}
    with InProcessBroker(tmp_path, settings) as broker:
        wrong = Connection.build(f"127.0.0.1:{broker.port}", "", "", {**login, "sasl.password": "wrong"})
        reached, refused = cluster(wrong, write=False)
    assert (reached.check, reached.status) == ("bootstrap", CheckStatus.OK)
    assert (refused.check, refused.status) == ("login", CheckStatus.FAIL)


def test_a_full_disk_fails_the_log_directory_check(tmp_path: Path) -> None:
    disk = FullDisk()
    with InProcessBroker(tmp_path, files=disk) as broker:
        assert log_dirs(connection(broker.port)).status is CheckStatus.OK
        disk.full = True
        found = log_dirs(connection(broker.port))
        disk.full = False
    assert (found.status, "the disk is full" in found.found) == (CheckStatus.FAIL, True)
    assert log_dirs(connection(broker.port)).status is CheckStatus.SKIPPED


def test_only_loopback_hosts_are_local() -> None:
    assert [is_local(host) for host in ("LocalHost", "127.1.2.3", "::1", "10.0.0.1", "kafka")] == [True] * 3 + [
        False
    ] * 2


def topic(*parts: tuple[int, list[int], list[int]]) -> Any:
    """(leader, replicas, in sync) of each partition."""
    found = {
        index: SimpleNamespace(id=index, leader=leader, replicas=replicas, isrs=isrs)
        for index, (leader, replicas, isrs) in enumerate(parts)
    }
    return SimpleNamespace(partitions=found)


def state(topics: dict[str, Any], *running: int) -> Any:
    brokers = {id: SimpleNamespace(id=id, host="", port=0) for id in running}
    return doctor_cluster._cluster_state(
        SimpleNamespace(cluster_id="", controller_id=1, brokers=brokers, topics=topics)
    )


def test_an_unclean_election_is_named_where_a_replica_runs() -> None:
    topics = {"t": topic((-1, [1, 2], [1]))}
    assert "`moldau cluster elect --unclean --topic t --partition 0`" in next(partitions(state(topics, 2))).hint
    assert "unclean" not in next(partitions(state(topics, 3))).hint


def test_one_replica_is_a_warning_only_in_a_cluster() -> None:
    topics = {"single": topic((1, [1], [1])), "safe": topic((1, [1, 2], [1, 2]))}
    (found,) = doctor_cluster.single_replicas(state(topics, 1, 2))
    assert (found.status, found.found) == (
        CheckStatus.WARN,
        "topics with one replica in a cluster of 2 brokers: single",
    )
    assert list(doctor_cluster.single_replicas(state(topics, 1))) == []


def test_compaction_that_waits_for_a_replica_is_a_warning() -> None:
    topics = {"table": topic((1, [1, 2], [1])), "events": topic((1, [1, 3], [1])), "fine": topic((1, [1], [1]))}
    lagging = doctor_cluster.out_of_sync(state(topics, 1))
    assert lagging == {"table": {2}, "events": {3}}
    (found,) = doctor_cluster.compaction(lagging, {"table"})
    assert found.status is CheckStatus.WARN
    assert found.found.startswith("delayed in table:")
    assert "broker 2," in found.hint
    assert list(doctor_cluster.compaction(lagging, set())) == []


def test_leaderless_and_under_replicated_partitions_are_reported() -> None:
    (fine,) = partitions(state({"t": topic((1, [1], [1]))}, 1))
    assert (fine.status, fine.found) == (CheckStatus.OK, "1, all with a leader and in sync")
    leaderless, behind = partitions(state({"t": topic((-1, [1], [1]), (2, [1, 2], [2]))}, 1, 2))
    assert (leaderless.status, leaderless.found) == (CheckStatus.FAIL, "without a leader: t-0")
    assert (behind.status, behind.found) == (CheckStatus.WARN, "replicas out of sync: t-1")
    *_, replication = partitions(state({"__consumer_offsets": topic((1, [1], [1]))}, 1, 2, 3))
    assert (replication.check, replication.status) == ("replication", CheckStatus.WARN)


def test_long_lists_are_cut() -> None:
    assert some_of([f"t-{index}" for index in range(9)]) == "t-0, t-1, t-2, t-3, t-4 and 4 more"


@pytest.mark.parametrize(
    ("after_ms", "took_ms", "status", "words"),
    [
        (3, 10, CheckStatus.OK, "within 10 ms"),
        (-20, 10, CheckStatus.OK, "within 20 ms"),
        (5010, 10, CheckStatus.WARN, "5.0 s ahead of"),
        (-90_000, 10, CheckStatus.FAIL, "90.0 s behind"),
    ],
)
def test_the_clock_check_grades_the_skew_of_the_broker(
    after_ms: float, took_ms: float, status: CheckStatus, words: str
) -> None:
    found = skew(after_ms, took_ms)
    assert found.status is status
    assert found.found.startswith(words)


class FullForRecords(FullDisk):
    """As on a real disk, where the released reserve lets the metadata log go on."""

    def writev(self, handle: int, buffers: Any) -> int:
        is_metadata = "__cluster_metadata" in os.readlink(f"/proc/self/fd/{handle}")
        return OsFiles.writev(self, handle, buffers) if is_metadata else super().writev(handle, buffers)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_broker_that_is_fenced_for_its_full_disk_is_reported(tmp_path: Path) -> None:
    port = free_port()
    controller = f"127.0.0.1:{free_port()}"
    disk = FullForRecords()
    common = {"controller.listener.names": "CONTROLLER", "broker.heartbeat.interval.ms": "100"}
    listeners = f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://{controller}"
    patient = Connection.build(f"127.0.0.1:{port}", "", timeout_s=30.0)
    with InProcessBroker(tmp_path / "one", {**common, "listeners": listeners}):
        joining = {"node.id": "2", "process.roles": "broker", "controller.quorum.bootstrap.servers": controller}
        joining |= {"moldau.cluster.id": nodes(patient).cluster_id, "listeners": f"PLAINTEXT://127.0.0.1:{free_port()}"}
        with InProcessBroker(tmp_path / "two", {**common, **joining}, files=disk):
            wait_until(lambda: len(nodes(patient).brokers) == 2 and not nodes(patient).away, "it has joined")
            Admin(patient).create_topic("t", 2, 2, {})
            disk.full = True
            producer = patient.producer({"acks": 1})

            def is_fenced() -> bool:
                for partition in range(2):
                    producer.produce("t", b"x", partition=partition)
                return bool(nodes(patient).away)

            wait_until(is_fenced, "it is fenced")
            wait_until(lambda: "of broker 2" in log_dirs(patient).found, "its disk is named")
            assert log_dirs(patient).status is CheckStatus.FAIL
            producer.purge()
            producer.flush(0)
            disk.full = False
        wait_until(lambda: "broker 2 is fenced, and does not respond" in log_dirs(patient).found, "it is missed")


@pytest.mark.parametrize(
    ("silent_ms", "expected"),
    [
        ([], []),
        ([5], [(CheckStatus.WARN, "2 voters, of which none may fail")]),
        ([5, 5], [(CheckStatus.OK, "3 voters, of which 1 may fail")]),
        ([7000], [(CheckStatus.WARN, "2 voters, of which none may fail")]),
        ([5, 7000], [(CheckStatus.OK, "3 voters, of which 1 may fail: voter 3 is late")]),
        ([5, 60_000], [(CheckStatus.WARN, "3 voters, of which none may still fail: voter 3 does not fetch")]),
    ],
)
def test_a_quorum_that_tolerates_no_failure_is_reported(silent_ms: list[int], expected: list[object]) -> None:
    replicas = [
        QuorumNodeInfo(id=1, directory_id="", role="leader", end_offset=9, lag=0),
        QuorumNodeInfo(id=9, directory_id="", role="observer", end_offset=9, lag=0),
    ]
    replicas += [
        QuorumNodeInfo(id, directory_id="", role="voter", end_offset=9, lag=0, silent_ms=ms)
        for id, ms in enumerate(silent_ms, 2)
    ]
    assert [
        (result.status, result.found)
        for result in doctor_cluster.voters(QuorumInfo(leader=1, epoch=1, high_watermark=9, replicas=tuple(replicas)))
    ] == expected


def test_the_hint_for_two_voters_adds_a_third_in_one_step() -> None:
    (result,) = doctor_cluster.voters(
        QuorumInfo(
            leader=1,
            epoch=1,
            high_watermark=9,
            replicas=(
                QuorumNodeInfo(id=1, directory_id="", role="leader", end_offset=9, lag=0),
                QuorumNodeInfo(id=2, directory_id="", role="voter", end_offset=9, lag=0, silent_ms=5),
            ),
        )
    )
    assert "`moldau serve --join " in result.hint
    assert "--listener CONTROLLER://" in result.hint
