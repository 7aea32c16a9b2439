"""Health from successive samples: what is blocked, degraded or idle, and what only looks so."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.client.admin.metadata import ClusterState
from moldau.client.connect_rest import ConnectorStatus, TaskStatus
from moldau.client.consumer.record_counts import RangeScan
from moldau.client.groups.group_configs import DEAD_LETTER_TOPIC
from moldau.client.groups.in_flight import InFlight
from moldau.client.mirrors.status import MirrorStatus, status_document
from moldau.client.model import (
    BrokerNode,
    GroupDescription,
    MemberDescription,
    PartitionInfo,
    ShareCounts,
    TopicDescription,
)
from moldau.client.pipeline.builder import PipelineSample, build_graph
from moldau.client.pipeline.health import HealthTracker
from moldau.client.pipeline.model import NodeKind, NodeState, PipelineError, PipelineNode, utc_text
from moldau.client.pipeline.parts import ConnectStatus, PartStatus
from moldau.client.pipeline.read_lag import LogExtents
from moldau.client.pipeline.reports import (
    ConnectorActivity,
    ProgramReport,
    ProjectionReport,
    RestoreProgress,
    TaskProgress,
    TopologyStep,
)
from moldau.console.monitoring.findings import Severity, health_findings
from moldau.core.protocol.mirrors import MirrorProblem, PartitionReport, SyncReport, mirror_config

TIMEOUT_S = 10
A, B = ("a", 0), ("b", 0)
TOPICS = tuple(TopicDescription(name, name, False, (PartitionInfo(0, 1, (1,), (1,)),)) for name in "ab")
CLUSTER = ClusterState("", 1, (BrokerNode(id=1, host="here", port=1, rack=None),), TOPICS)


def group(offsets, members=((A, B),), name="g", kind="classic", **more):
    described = tuple(MemberDescription(f"m{n}", "c", "", None, keys) for n, keys in enumerate(members))
    return GroupDescription(
        name,
        state="stable" if members else "empty",
        kind=kind,
        coordinator=1,
        assignor="range",
        members=described,
        committed=offsets,
        **more,
    )


def sample(*groups, a=1000, b=1000, **parts):
    ends = {key: end for key, end in ((A, a), (B, b)) if end is not None}
    return PipelineSample(CLUSTER, {one.name: one for one in groups}, LogExtents(ends=ends, is_read=True), **parts)


def connector(kind, task, *groups, state="RUNNING", trace="", **counts):
    config = {"topics": "a"} if kind == "sink" else {}
    tasks = (TaskStatus(0, state, "", trace),)
    status = ConnectorStatus(name="c", kind=kind, state=state, worker="", trace="", tasks=tasks, config=config)
    return sample(*groups, connect=ConnectStatus((status,), {"c": ConnectorActivity(tasks=[task], **counts)}, True))


def queue(**counts):
    return sample(group({A: 5}, kind="share", share_lag={A: 9}, share_counts={A: ShareCounts(**counts)}))


def program(problem="", **fields):
    report = ProgramReport("g", NodeState.RUNNING, [TopologyStep("source")], inputs=["a"], **fields)
    return [PartStatus("job", "", report, problem)]


def projection(position, **fields):
    state = NodeState.RUNNING if position else NodeState.STARTING
    return sample(projections=[PartStatus("view", "", ProjectionReport("view", state, "a", [], position, **fields))])


def changes(sample_at):
    """Sample the only part each second, and return the seconds at which its health changes, and its last health."""
    tracker = HealthTracker(TIMEOUT_S * 1000)
    seen = {}
    last = None
    for second in range(4 * TIMEOUT_S):
        for node in tracker.assess(build_graph(sample_at(second)), second * 1000).nodes:
            if node.health and (last is None or node.health.state != last.state):
                seen[second] = node.health.state
            last = node.health or last
    return seen, last


OK = {0: "ok"}
BLOCKED = {0: "ok", TIMEOUT_S: "blocked"}
WAITING = PipelineError("waiting", time_ms=99_000)
SINK_GROUP = group({A: 5}, name="connect-c")
SERVICE = PipelineNode(NodeKind.SERVICE, "services.mail", group="g")
CASES = {
    "a group stands still": (lambda t: sample(group({A: 5})), BLOCKED),
    "it has no input": (lambda t: sample(group({A: 1000})), OK),
    "one unread offset may be a marker": (lambda t: sample(group({A: 999})), OK),
    "it is slow": (lambda t: sample(group({A: t // 9})), OK),
    "it recovers": (lambda t: sample(group({A: max(t, 20)})), BLOCKED | {21: "ok"}),
    "input arrives after a pause": (lambda t: sample(group({A: 5}), a=5 if t < 20 else 9), OK | {30: "blocked"}),
    "one partition is stuck": (lambda t: sample(group({A: 5, B: 10 * t}), b=10 * t + 25), BLOCKED),
    "a partition waits for its turn": (lambda t: sample(group({A: 5, B: t})), OK),
    "another member has the backlog": (lambda t: sample(group({A: 5, B: t}, [(A,), (B,)])), BLOCKED),
    "it no longer reads a topic": (lambda t: sample(group({A: 5, B: 1000}, [(B,)])), OK),
    "it rebalances for ever": (lambda t: sample(replace(group({A: 5}, [()]), state="preparingrebalance")), BLOCKED),
    "its partition has no leader": (lambda t: sample(group({A: 5}), a=None), BLOCKED),
    "its coordinator moves": (lambda t: sample() if t == 5 else sample(group({A: 5})), BLOCKED),
    "it has no members": (lambda t: sample(group({A: 5}, [])), {0: "idle"}),
    "it has never committed": (lambda t: sample(group({})), {0: "unknown"}),
    "it ignores new records too": (lambda t: sample(group({}), a=5 + (t > 3)), {0: "unknown", 13: "blocked"}),
    "it never reads one partition": (lambda t: sample(group({B: 1000}), a=t), BLOCKED),
    "a console consumer never commits": (lambda t: sample(group({}, name="console-consumer-7"), a=t), {0: "unknown"}),
    "a sink has left its group": (lambda t: sample(group({A: 5}, [], "connect-c")), {0: "idle", 10: "blocked"}),
    "a service starts at the end": (lambda t: sample(group({}), services=[SERVICE]), {0: "unknown"}),
    "a service has left its group": (lambda t: sample(group({A: 5}, []), services=[SERVICE]), BLOCKED),
    "a service commits without joining": (lambda t: sample(group({A: t}, []), services=[SERVICE]), OK),
    "a service never joins": (lambda t: sample(services=[SERVICE]), BLOCKED),
    "a queue has one slow job": (lambda t: queue(accepted=t), OK),
    "a queue finishes nothing": (lambda t: queue(redelivered=t), BLOCKED | {1: "degraded"}),
    "a queue rejects once": (lambda t: queue(accepted=t, rejected=7 + (t >= 3)), OK | {3: "degraded", 13: "ok"}),
    "its jobs wait for a retry": (
        lambda t: replace(queue(), in_flight={"g": InFlight(locked={}, blocked={}, counts={}, delayed={A: 9})}),
        {0: "degraded"},
    ),
    "its counters restart": (lambda t: queue(accepted=t, rejected=7 * (t < 3)), OK),
    "a new queue has rejected": (lambda t: queue(accepted=t, rejected=7) if t else sample(), {1: "degraded", 11: "ok"}),
    "a sink has never committed": (lambda t: connector("sink", TaskProgress()), BLOCKED),
    "a sink is paused": (lambda t: connector("sink", TaskProgress(), SINK_GROUP, state="PAUSED"), {0: "idle"}),
    "a sink fills a file": (
        lambda t: connector("sink", TaskProgress(hold_ms=20_000), SINK_GROUP),
        OK | {30: "blocked"},
    ),
    "its target is down": (
        lambda t: connector("sink", TaskProgress(hold_ms=20_000), SINK_GROUP, trace="waiting for the target"),
        {0: "degraded", 10: "blocked"},
    ),
    "its copy is wrong until it is repaired": (
        lambda t: connector("sink", TaskProgress(has_differences=t < 30), group({A: 1000}, name="connect-c")),
        {0: "degraded", 30: "ok"},
    ),
    "the progress of a retry is no part": (lambda t: sample(group({A: 5}, [], "g-moldau-retry")), {}),
    "a source has no input": (lambda t: connector("source", TaskProgress()), OK),
    "an idle source lacks metadata": (
        lambda t: connector("source", TaskProgress(lacks_metadata=True)),
        {0: "degraded"},
    ),
    "a table is not captured": (lambda t: connector("source", TaskProgress(has_gaps=True)), {0: "degraded"}),
    "a source hangs": (lambda t: connector("source", TaskProgress(7)), BLOCKED),
    "a source polls slowly": (lambda t: connector("source", TaskProgress(t // 8)), OK),
    "a source skips records": (lambda t: connector("source", TaskProgress(), skipped=t), OK | {1: "degraded"}),
    "one file is unreadable": (lambda t: connector("source", TaskProgress(None, True), records=t), {0: "degraded"}),
    "the only file is": (lambda t: connector("source", TaskProgress(None, True)), {0: "degraded", 10: "blocked"}),
    "a program has left its group": (lambda t: sample(group({A: 5}, []), programs=program()), BLOCKED),
    "a program restores": (lambda t: sample(group({A: 5}), programs=program(restore=RestoreProgress(t, 99))), OK),
    "it drops by design": (lambda t: sample(group({A: t}), programs=program(dropped={"unmatched": t})), OK),
    "it drops late records": (
        lambda t: sample(group({A: t}), programs=program(dropped={"late": t})),
        OK | {1: "degraded"},
    ),
    "it is frozen": (lambda t: sample(group({A: 1000}), programs=program("timeout")), {0: "unknown", 10: "blocked"}),
    "ACLs hide its group": (lambda t: sample(programs=program(), shows_missing=False), {0: "unknown"}),
    "a projection's second store waits": (lambda t: projection([1000, 5], other_topics=["b"]), BLOCKED),
    "it waits at its first start": (lambda t: projection([], errors=[WAITING]), {0: "unknown", 10: "blocked"}),
    "it waits later": (
        lambda t: projection([], errors=[WAITING]) if t else projection([1000]),
        OK | {1: "degraded", 11: "blocked"},
    ),
    "it has a parked event": (lambda t: projection([1000], parked=1), {0: "degraded"}),
    "it cannot read its checkpoint": (lambda t: projection([]), {0: "unknown", 10: "blocked"}),
}


@pytest.mark.parametrize("case", CASES)
def test_health_follows_from_offsets_and_counters(case):
    sample_at, expected = CASES[case]
    assert changes(sample_at)[0] == expected


def test_a_part_is_blocked_since_its_last_progress_and_names_the_record():
    _, health = changes(lambda t: sample(group({A: min(t, 7)})))
    assert utc_text(health.since_ms) == "1970-01-01T00:00:07Z"
    assert "offset 7 of a-0" in health.reason


def test_parked_events_name_the_command_that_lists_them():
    _, health = changes(lambda t: projection([1000], parked=2))
    assert health.reason == "2 events are parked; see `moldau eventstore view parked --help`"


@pytest.mark.parametrize("stable", [5, 1000])
def test_an_open_transaction_is_named_as_the_cause(stable):
    extents = LogExtents(ends={A: 1000}, scans={(A, 5): RangeScan(A, 5, 5, stable=stable)})
    _, health = changes(lambda t: replace(sample(group({A: 5})), extents=extents))
    assert ("transaction" in health.reason) == (stable == 5)


@pytest.mark.parametrize(("read", "texts"), [(0, ["Group g has 516 dead letters"]), (516, [])])
def test_dead_letters_are_reported_without_any_counter_until_a_group_has_read_them(read, texts):
    workers = group({A: 1000}, [(A,)], kind="share", share_configs={DEAD_LETTER_TOPIC: "b"})
    graph = build_graph(sample(workers, group({B: read}, [], "retry"), b=516))
    assert [finding.text for finding in health_findings(graph.nodes) if finding.severity > Severity.NOTE] == texts


@pytest.mark.parametrize("records", [0, 6])
def test_a_group_without_offsets_is_mentioned_if_its_topic_has_records(records):
    graph = build_graph(sample(group({}, [(A,)]), a=records))
    assert len(list(health_findings(graph.nodes))) == bool(records)


def mirror(copied=9, state="mirroring", problem=None, partition_state="copying"):
    partition = PartitionReport(topic="a", partition=0, state=partition_state, copied_offset=copied, source_offset=99)
    status = MirrorStatus(state, [partition], [SyncReport("", [problem] if problem else [])])
    return sample(mirrors=[status_document("east", mirror_config({"state": state}), status)])


MIRRORS = {
    "caught up": (lambda t: mirror(99), OK),
    "catching up": (mirror, OK),
    "starting": (lambda t: mirror(t, partition_state="waiting" if t < 5 else "copying"), OK),
    "standing still without an error": (lambda t: mirror(), BLOCKED),
    "half promoted": (lambda t: mirror(99, "stopping"), BLOCKED),
    "promoted": (lambda t: mirror(state="promoted"), {}),
    "without ACLs": (lambda t: mirror(t, problem=MirrorProblem("no ACLs")), {0: "degraded"}),
    "cut off": (
        lambda t: mirror(99, problem=MirrorProblem("gone", code="source_unreachable")),
        {0: "degraded", TIMEOUT_S: "blocked"},
    ),
}


@pytest.mark.parametrize(("sample_at", "expected"), MIRRORS.values(), ids=MIRRORS)
def test_a_mirror_has_a_health(sample_at, expected):
    assert changes(sample_at)[0] == expected


@pytest.mark.parametrize(
    ("mirrored", "runs_s", "state", "code"),
    [("ab", 0, "idle", "runs_at_source"), ("a", 0, "blocked", "no_progress"), ("ab", 1, "blocked", "no_progress")],
)
def test_a_sink_of_the_other_site_is_not_blocked(mirrored, runs_s, state, code):
    def sample_at(second):
        members = ((A, B),) if second < runs_s else ()
        return sample(group({A: 5, B: 5}, members, "connect-c"), mirrored=set(mirrored))

    _, health = changes(sample_at)
    assert (health.state, health.code) == (state, code)


@pytest.mark.parametrize(("wait", "expected"), [("outage", True), ("remote_storage", True), ("slow_target", False)])
def test_the_code_of_a_waiting_task_decides_whatever_its_trace_says(wait, expected):
    for trace in ("hidden", "waiting for the target"):
        assert TaskStatus(0, "RUNNING", "", trace, wait).has_outage == expected


def test_the_declared_topics_of_a_service_get_edges_but_do_not_affect_its_health():
    service = replace(SERVICE, reads=("a", "b"), writes=("new",))
    declared = sample(group({A: 1000}, [(A,)]), services=[service])
    assert [(edge.source, edge.target, edge.lag) for edge in build_graph(declared).edges] == [
        ("topic:a", service.id, 0),
        ("topic:b", service.id, None),
        (service.id, "topic:new", None),
    ]
    assert changes(lambda _: declared)[0] == OK
