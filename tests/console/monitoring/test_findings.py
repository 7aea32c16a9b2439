"""What is wrong with a cluster, the worst first, each with its next step."""

from __future__ import annotations

from typing import Any

from moldau.client.admin.log_dirs import LogDirDescription
from moldau.client.admin.metadata import ClusterState
from moldau.client.admin.quorum import QuorumInfo, QuorumNodeInfo
from moldau.client.connect_rest import ConnectorStatus, TaskStatus
from moldau.client.groups.lag import GroupLag, PartitionLag
from moldau.client.model import BrokerNode, GroupDescription, MemberDescription, PartitionInfo, TopicDescription
from moldau.console.monitoring.cluster_monitor import ClusterSnapshot
from moldau.console.monitoring.findings import Severity, connector_findings, disk_findings, findings
from moldau.console.monitoring.trends import Trends

NOW_S = 1_800_000_000.0
GIB = 1 << 30


def state(*partitions: PartitionInfo, controller: int = 1) -> ClusterState:
    brokers = tuple(BrokerNode(node, "host", 9092, None) for node in (1, 2))
    return ClusterState("c", controller, brokers, (TopicDescription("orders", "", False, partitions),))


def found(
    cluster: ClusterState | None = None,
    groups: tuple[GroupLag, ...] = (),
    directories: tuple[LogDirDescription, ...] = (),
    quorum: QuorumInfo | None = None,
    lags: Trends | None = None,
    disks: Trends | None = None,
    blocked: tuple[str, ...] = (),
) -> list[tuple[Severity, str]]:
    fine = state(PartitionInfo(0, 1, (1, 2), (1, 2)))
    by_name = {lag.group.name: lag for lag in groups}
    seen = ClusterSnapshot(
        at_ms=int(NOW_S * 1000),
        state=cluster or fine,
        groups=by_name,
        silent={},
        directories=directories,
        quorum=quorum,
        rates=(),
    )
    every = findings(seen, lags or Trends(2), disks or Trends(1), blocked=blocked)
    assert all(each.step.endswith(".") for each in every)
    return [(each.severity, each.text) for each in every]


def series(columns: int, name: str, first: float, per_second: float, *more: float, looks: int = 30) -> Trends:
    trends = Trends(columns)
    for step in range(looks):
        trends.add(NOW_S - 10 * (looks - 1 - step), {name: (first + per_second * 10 * step, *more)})
    return trends


def test_a_healthy_cluster_has_no_findings() -> None:
    assert found() == []


def test_down_brokers_and_unhealthy_partitions_are_reported() -> None:
    parts = (
        PartitionInfo(id=0, leader=-1, replicas=(3,), isr=()),
        PartitionInfo(1, 1, (1, 3), (1,)),
        PartitionInfo(2, 1, (1, 2, 3), (1, 2)),
    )
    assert found(state(*parts)) == [
        (Severity.PROBLEM, "Broker 3 is down"),
        (Severity.PROBLEM, "1 offline partition: orders-0"),
        (Severity.PROBLEM, "1 partition with only one in-sync replica: orders-1"),
        (Severity.WARNING, "1 under-replicated partition: orders-2"),
    ]
    assert found(state(controller=-1)) == [(Severity.PROBLEM, "The cluster has no active controller")]


def test_a_silent_controller_is_a_warning() -> None:
    replicas = tuple(
        QuorumNodeInfo(id=node, directory_id="", role="voter", end_offset=1, lag=0, silent_ms=9000 if node == 3 else 10)
        for node in (1, 2, 3)
    )
    assert found(quorum=QuorumInfo(leader=1, epoch=1, high_watermark=1, replicas=replicas)) == [
        (Severity.WARNING, "No contact to controller 3")
    ]


def disk(usable: int, error: int = 0) -> LogDirDescription:
    return LogDirDescription(
        broker=1, path="/data", error=error, partitions=5, bytes=GIB, total_bytes=100 * GIB, usable_bytes=usable
    )


def test_a_disk_finding_links_to_its_broker() -> None:
    (finding,) = disk_findings([disk(0)], Trends(1))
    assert (finding.page, finding.query) == (("brokers", "show"), {"id": "1"})


def test_failed_full_and_filling_disks_are_reported() -> None:
    assert found(directories=(disk(50 * GIB),)) == []
    assert found(directories=(disk(-1),)) == []
    assert found(directories=(disk(0, 56),))[0][1].startswith("Log directory /data of broker 1 has failed")
    assert found(directories=(disk(0),)) == [(Severity.PROBLEM, "The disk of /data of broker 1 is full")]
    assert found(directories=(disk(5 * GIB),)) == [(Severity.WARNING, "The disk of /data of broker 1 has 5 % left")]
    assert found(directories=(disk(40 * GIB),), disks=series(1, "1:/data", 41 * GIB, -GIB / 300)) == []  # for minutes
    filling = series(1, "1:/data", 43 * GIB, -GIB / 300, looks=90)
    ((severity, text),) = found(directories=(disk(40 * GIB),), disks=filling)
    assert (severity, "will be full in 3.3 h" in text) == (Severity.PROBLEM, True)
    assert found(directories=(disk(40 * GIB),), disks=series(1, "1:/data", 39 * GIB, GIB / 300)) == []


def group(members: int = 1, age_s: float = 600, **more: Any) -> GroupLag:
    of = GroupDescription("g", "stable", "classic", 1, members=(MemberDescription("m", "c", "h", None, ()),) * members)
    return GroupLag(
        of,
        (
            PartitionLag(
                "orders", partition=0, committed=100, end=1100, waiting_since_ms=int((NOW_S - age_s) * 1000), **more
            ),
        ),
    )


def test_group_findings_depend_on_the_trend_of_the_lag() -> None:
    growing, falling, steady = (series(2, "g", 1000, change, 600.0) for change in (10, -3, 0))
    assert found(groups=(group(),), lags=growing)[0][1] == "Group g falls further behind: up to 1000 records, 10 min"
    assert found(groups=(group(),), lags=falling) == []
    assert found(groups=(group(),), lags=steady) == [(Severity.WARNING, "Group g is 10 min behind")]
    assert found(groups=(group(age_s=5),), lags=growing) == []
    assert found(groups=(group(members=0),), lags=growing) == [
        (Severity.NOTE, "1 group with unread records and no members: g")
    ]
    lost = found(groups=(group(age_s=5, start=400),))
    assert lost == [(Severity.PROBLEM, "Group g lost up to 300 records: they were deleted before they were read")]


def test_the_lag_of_a_blocked_group_is_not_reported_again_but_its_loss_is() -> None:
    assert found(groups=(group(),), blocked=("g",)) == found(groups=(group(members=0),), blocked=("g",)) == []
    assert [severity for severity, _ in found(groups=(group(start=400),), blocked=("g",))] == [Severity.PROBLEM]


def test_an_offset_after_the_log_end_is_a_warning() -> None:
    parts = (
        PartitionLag("orders", partition=0, committed=500, end=100),
        PartitionLag("orders", partition=1, committed=100, end=100),
    )
    assert found(groups=(GroupLag(group().group, parts),)) == [
        (Severity.WARNING, "Group g may skip records: its offset is after the log end in 1 of its partitions")
    ]


def test_lost_records_of_a_group_without_members_are_a_warning() -> None:
    ((severity, text),) = found(groups=(group(members=0, start=400),))
    assert severity is Severity.WARNING
    assert "lost up to 300 records" in text


def test_failed_and_waiting_connectors_are_reported() -> None:
    tasks = (TaskStatus(0, "RUNNING", "w"), TaskStatus(1, "FAILED", "w", "no"))
    connectors = [
        ConnectorStatus(name="a", kind="sink", state="RUNNING", worker="w", tasks=tasks, config={}),
        ConnectorStatus(name="b", kind="sink", state="FAILED", worker="w", tasks=(), config={}),
        ConnectorStatus(
            name="c",
            kind="sink",
            state="RUNNING",
            worker="w",
            tasks=(TaskStatus(0, "RUNNING", "w", "waiting for the target: 503"),),
            config={},
        ),
    ]
    assert [each.text for each in connector_findings(connectors)] == [
        "Connector a: 1 of 2 tasks failed",
        "Connector b: it failed",
        "Connector c waits for a server that is unavailable",
    ]
