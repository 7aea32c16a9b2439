"""The graph from given samples: what is discovered without URLs, what is hidden, and how rates are computed."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from moldau.client.admin.metadata import ClusterState
from moldau.client.connect_rest import ConnectClient, ConnectorStatus, TaskStatus
from moldau.client.model import BrokerNode, GroupDescription, MemberDescription, PartitionInfo, TopicDescription
from moldau.client.pipeline.builder import PipelineSample, build_graph
from moldau.client.pipeline.last_report import STATUS_DIR, LastReportFile
from moldau.client.pipeline.model import NodeKind, NodeState, PipelineError, RecordPosition
from moldau.client.pipeline.parts import ConnectPoller, ConnectStatus, PartAddress, PartPoller, PartStatus
from moldau.client.pipeline.rates import FORGET_S, RateTracker
from moldau.client.pipeline.read_lag import LogExtents
from moldau.client.pipeline.reports import ProgramReport, TopologyStep
from moldau.worker.failures import LastFailure, caused_by
from moldau.worker.rest import route
from moldau.worker.rest_server import RestServer

COPY = ProgramReport("copy", NodeState.RUNNING, [TopologyStep("source")], inputs=["in"], outputs=["out"])


def cluster(*topics: str) -> ClusterState:
    described = (TopicDescription(name, name, False, (PartitionInfo(0, 1, (1,), (1,)),)) for name in topics)
    return ClusterState("", 1, (BrokerNode(id=1, host="here", port=1, rack=None),), tuple(described))


def group(name: str, *topics: str, client: str | None = None, assignor: str = "range") -> GroupDescription:
    members = () if client is None else (MemberDescription("m", client, host="", instance_id=None, assignment=()),)
    offsets = {(topic, 0): 4 for topic in topics}
    return GroupDescription(
        name,
        state="stable" if members else "empty",
        kind="classic",
        coordinator=1,
        assignor=assignor,
        members=members,
        committed=offsets,
    )


def test_programs_and_sinks_are_discovered_by_their_groups() -> None:
    internal = ("app-n-repartition", "app-n-changelog", "app-v2-n-changelog")
    state = cluster("in", *internal, "app-price-table", "plain-x-changelog", "_schemas", "connect-offsets")
    groups = [
        group("app", "in", "app-n-repartition", client="c", assignor="stream"),
        group("app-v2", "in"),
        group("ours", "in", client="moldau@"),
        group("plain", "in", client="ann@example.org"),
        group("connect-files", "in", client="c"),
        group("connect-cluster", client="c", assignor="sessioned"),
        GroupDescription(
            "registry", "stable", "classic", members=(MemberDescription("m", "c", "", None, (("_schemas", 0),)),)
        ),
    ]
    ends = {key: 10 for topic in state.topics for key in topic.keys}
    graph = build_graph(PipelineSample(state, {each.name: each for each in groups}, LogExtents(ends=ends)))
    assert [(node.id, node.lag, node.internal_topics) for node in graph.nodes] == [
        ("topic:app-price-table", None, ()),
        ("topic:in", None, ()),
        ("topic:plain-x-changelog", None, ()),
        ("program:app", 12, internal[:2]),
        ("program:app-v2", 6, internal[2:]),
        ("program:ours", 6, ()),
        ("sink:files", 6, ()),
        ("group:plain", 6, ()),
    ]
    assert {edge.source for edge in graph.edges} == {"topic:in"}


@pytest.mark.parametrize(("shows_missing", "topics"), [(True, ["in", "out"]), (False, ["in"])])
def test_a_topic_that_acls_may_hide_is_not_named(shows_missing: bool, topics: list[str]) -> None:
    sample = PipelineSample(cluster("in"), programs=[PartStatus("copy", "", COPY)], shows_missing=shows_missing)
    graph = build_graph(sample)
    assert [node.name for node in graph.nodes if node.kind is NodeKind.TOPIC] == topics
    assert len(graph.edges) == len(topics)
    assert graph.nodes[-1].lag is None


@pytest.mark.parametrize(("offsets", "rate"), [(6, 3), (500, 500)], ids=["markers", "another producer"])
def test_a_topic_s_rate_leaves_out_transaction_markers(offsets: int, rate: int) -> None:
    report = ProgramReport("copy", steps=COPY.steps, outputs=["out"], records_out={"out": 3})
    extents = LogExtents(ends={("out", 0): offsets})
    sample = PipelineSample(cluster("out"), extents=extents, programs=[PartStatus("copy", "", report)])
    assert build_graph(sample, lambda _key, count: count).nodes[0].rate == rate


@pytest.mark.parametrize("seed", range(5))
def test_a_steady_counter_has_its_rate_however_it_is_sampled(seed: int) -> None:
    rng = random.Random(seed)
    rates = RateTracker()
    now_s = 0
    assert rates.rate("n", 0, now_s) is None
    for _ in range(100):
        now_s += rng.choice([1, 1, 2, 10])
        assert rates.rate("n", 7 * now_s, now_s) == 7
    count = 7 * now_s
    assert [rates.rate("n", count, now_s + each) for each in (1, 6)][-1] == 0
    assert rates.rate("n", 1, now_s + 7) is None  # a restart
    assert rates.rate("n", 9, now_s + 8 + FORGET_S) is None


def test_records_that_came_while_nobody_looked_are_not_a_current_rate() -> None:
    rates = RateTracker()
    assert [rates.rate("n", *sample) for sample in ((0, 0), (0, 2), (1000, 42), (1000, 44))] == [None, 0, None, 0]


@pytest.mark.parametrize(
    ("trace", "is_waiting"),
    [
        ("waiting for the target: it responds with status 503", True),
        ("waiting for the target: it takes records more slowly than they come", False),
        ("restarted after a failure: no table", False),
    ],
)
def test_a_connector_that_waits_for_the_end_of_an_outage_is_marked(trace: str, is_waiting: bool) -> None:
    connector = ConnectorStatus(
        name="out", kind="sink", state="RUNNING", worker="w", tasks=(TaskStatus(0, "RUNNING", "w", trace),), config={}
    )
    (node,) = build_graph(PipelineSample(cluster(), connect=ConnectStatus((connector,)))).nodes
    assert node.is_waiting == is_waiting


def test_kafka_connect_has_topics_and_failures_but_no_counts() -> None:
    trace = "org.ConnectException: Exiting\n\tat a.B\nCaused by: org.DataException: no schema\n\tat c.D"
    status = {"name": "cdc", "connector": {"state": "RUNNING"}, "tasks": [{"id": 0, "state": "FAILED", "trace": trace}]}
    info = {"type": "source", "config": {"connector.class": "io.debezium.Postgres", "topic.prefix": "db"}}
    routes = [
        route("GET", "/connectors", lambda _: {"cdc": {"status": status, "info": info}}),
        route("GET", "/connectors/cdc/topics", lambda _: {"cdc": {"topics": ["db.orders"]}}),
    ]
    with closing(RestServer("127.0.0.1", 0, routes)) as server:
        server.start()
        poller = ConnectPoller(ConnectClient(server.address))
        graph = build_graph(PipelineSample(cluster("db.orders"), connect=poller.poll()))
        wrong = PartPoller(
            PartAddress("", server.address), ProgramReport, settings={}, timeout_s=30, status_dir=""
        ).poll()
    source = graph.nodes[0]
    assert (source.state, source.records, source.detail) == (NodeState.FAILED, None, "Postgres")
    assert source.errors == (PipelineError("org.DataException: no schema", fatal=True),)
    assert (wrong.report, "there is nothing at /status" in wrong.problem) == (None, True)
    stale = build_graph(PipelineSample(cluster("db.orders"), connect=poller.poll()))
    assert (stale.nodes[0].state, stale.edges) == (NodeState.UNREACHABLE, graph.edges)
    assert [edge.target for edge in graph.edges] == ["topic:db.orders"]


def test_a_failure_outlasts_its_process_without_passwords(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(STATUS_DIR, str(tmp_path))
    record = RecordPosition("in", 0, 7)
    failing = LastFailure(8084, ProgramReport)
    with pytest.raises(ValueError, match="hunter22"), failing.recording(lambda: COPY):
        raise caused_by(ValueError("\ud800 postgresql://ann:hunter22@db/shop"), record)
    failing.added_to(COPY, lambda _: True)  # a request while it exits
    assert "hunter22" not in (tmp_path / "8084.json").read_text()
    following = LastFailure(8084, ProgramReport)
    report = following.added_to(COPY, lambda _: False)
    assert (report.state, report.errors[0].record) == (NodeState.FAILED, record)
    assert following.added_to(COPY, lambda at: at == record) == COPY
    assert list(tmp_path.iterdir()) == []


def test_a_stored_last_report_stays_readable(tmp_path: Path) -> None:
    error = '{"message":"bad","time_ms":1,"record":{"topic":"in","partition":0,"offset":7},"fatal":true}'
    (tmp_path / "1.json").write_text(f'{{"name":"copy","state":"failed","later":1,"errors":[{error}]}}')
    (tmp_path / "2.json").write_text('{"name":"co')
    errors = [PipelineError("bad", 1, RecordPosition("in", 0, 7), fatal=True)]
    assert LastReportFile(1, str(tmp_path)).read(ProgramReport) == ProgramReport(
        "copy", NodeState.FAILED, errors=errors
    )
    assert LastReportFile(2, str(tmp_path)).read(ProgramReport) is None
