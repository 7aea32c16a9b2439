"""The decisions of `moldau up` that need no process: order, drain, log files and the terminal's table."""

import asyncio
import io
import re
import shutil
from itertools import pairwise
from unittest.mock import AsyncMock, Mock

import pytest
from rich.console import Console

from moldau.cli.common import errors
from moldau.cli.common.platform_file import PartKind, SupervisorConfig
from moldau.cli.platform import once, resources
from moldau.cli.platform.drain import pending_nodes
from moldau.cli.platform.hints import platform_hint, program_advice
from moldau.cli.platform.once import in_flow_order
from moldau.cli.platform.parts import supervised_part
from moldau.cli.platform.parts.messages import CheckResult, PartSpec
from moldau.cli.platform.parts.supervised_part import SupervisedPart
from moldau.cli.platform.state_dir import StateDirectory
from moldau.cli.platform.supervisor import name_conflicts
from moldau.cli.platform.terminal_view import StatusRow, render
from moldau.client.pipeline.model import NodeKind, NodeState, PipelineEdge, PipelineGraph, PipelineNode
from moldau.security.sasl.expected_tenant import mismatch


def test_once_runs_a_program_after_those_that_write_its_input():
    programs = {
        "last": CheckResult(inputs=["b", "c"]),
        "loop": CheckResult(inputs=["a", "c"], outputs=["c"]),
        "middle": CheckResult(inputs=["a"], outputs=["b"]),
        "first": CheckResult(inputs=["logs"], outputs=["a"]),
        "ping": CheckResult(inputs=["x"], outputs=["y"]),
        "pong": CheckResult(inputs=["y"], outputs=["x"]),
    }
    assert in_flow_order(programs) == ["first", "loop", "middle", "last", "ping", "pong"]


def test_once_runs_a_program_again_until_it_writes_nothing_to_its_own_input(monkeypatch):
    part = Mock(checked=CheckResult(inputs=["retries"], outputs=["retries"]))
    part.spec = PartSpec(PartKind.STREAMS, "loop", {})
    supervisor = Mock(parts={part.spec.name: part}, of_kind=lambda _: [part])
    supervisor.platform.file.config.once_runs_max = 5
    sizes = {"retries": 0}
    writes = [2, 1, 0]

    async def run_stage(*_):
        sizes["retries"] += writes.pop(0)

    monkeypatch.setattr(once, "_run_stage", run_stage)
    monkeypatch.setattr(resources, "topic_sizes", lambda _, topics: {topic: sizes[topic] for topic in topics})
    asyncio.run(once._run_programs(supervisor))
    assert writes == []


def chain(logs, errors, state=NodeState.RUNNING):
    nodes = (
        PipelineNode(NodeKind.TOPIC, "logs", records=logs),
        PipelineNode(NodeKind.PROGRAM, "filter", state, lag=5),
        PipelineNode(NodeKind.TOPIC, "errors", records=errors),
        PipelineNode(NodeKind.SINK, "database", lag=1),
        PipelineNode(NodeKind.GROUP, "other", lag=9),
    )
    return PipelineGraph(nodes, tuple(PipelineEdge(a.id, b.id) for a, b in pairwise(nodes[:4])))


def test_a_drain_waits_only_for_own_parts_that_can_catch_up():
    def pending(before, now):
        return [node.name for node in pending_nodes(before, now, {"program:filter", "sink:database"})]

    assert pending(chain(10, 1), chain(10, 2)) == ["filter", "database"]
    assert pending(chain(10, 1), chain(10, 1, NodeState.FAILED)) == ["database"]
    assert pending(chain(10, 1), chain(10, 1, NodeState.UNREACHABLE)) == ["filter", "database"]
    assert pending(chain(10, 1), chain(11, 1)) == [], "another producer keeps writing"


def test_a_drain_waits_for_the_readers_of_a_stopped_service():
    def graph(records):
        nodes = (
            PipelineNode(NodeKind.TOPIC, "in", records=records),
            PipelineNode(NodeKind.SERVICE, "services.api"),
            PipelineNode(NodeKind.TOPIC, "out", records=1),
            PipelineNode(NodeKind.SINK, "database", lag=1),
        )
        return PipelineGraph(nodes, tuple(PipelineEdge(a.id, b.id) for a, b in pairwise(nodes)))

    assert [node.name for node in pending_nodes(graph(10), graph(11), {"sink:database"})] == ["database"]


def test_log_files_are_bounded(tmp_path):
    with StateDirectory(tmp_path, 1024) as state:
        for number in range(1000):
            state.log("broker", [f"line {number}"])
    files = [tmp_path / "logs" / name for name in ("broker.log.1", "broker.log")]
    assert sorted(files) == sorted((tmp_path / "logs").iterdir())
    lines = "".join(each.read_text() for each in files).splitlines()
    assert lines == [f"line {number}" for number in range(1000 - len(lines), 1000)]
    assert 100 < len(lines) < 250


def test_the_table_fits_the_terminal_and_keeps_failures_and_users_text():
    node = PipelineNode(NodeKind.PROGRAM, "p", rate=12345.6, lag=7, error_count=2)
    rows = [StatusRow(f"streams.p{number}", "running", node) for number in range(50)]
    rows.append(StatusRow("streams.bad", "restarting", error="[bold]record\x1b]0;title\x07\nnext" + "x" * 500))
    for width in (60, 80, 140):
        console = Console(file=io.StringIO(), width=width, height=24)
        console.print(render("ready", rows, width, 24))
        lines = console.file.getvalue().splitlines()
        assert len(lines) < 24
        assert lines[3].split() == ["streams.p0", "running", "12,346", "7", "2"]
        assert lines[-3].split() == ["streams.bad", "restarting"]
        assert lines[-1].startswith("streams.bad: [bold]record ]0;title  next")


def test_logging_continues_after_the_directory_is_deleted(tmp_path):
    with StateDirectory(tmp_path / "state", 1024) as state:
        shutil.rmtree(state.path)
        state.log("broker", ["later"])
    assert (state.logs / "broker.log").read_text() == "later\n"


def test_only_instances_of_one_program_may_share_its_name():
    def part(section, app, name):
        return PartSpec(PartKind.STREAMS, section, {"app": app}), CheckResult(application=name)

    parts = [part("a", "jobs:app", "x"), part("b", "jobs:app", "x"), part("c", "y:app", "y"), part("d", "z:app", "x")]
    assert [each.partition(";")[0] for each in name_conflicts(parts)] == ["d.app: a also has App('x')"]


def test_no_hint_names_a_flag_that_up_lacks():
    hints = [platform_hint(text) for name, text in vars(errors).items() if name.startswith("_HINT_")]
    assert len(hints) > 10
    assert [each for each in hints if re.search(r"(^| )--?[a-zA-Z]", re.sub("`.*?`", "", each))] == []


def test_a_programs_warning_names_an_option_that_up_has() -> None:
    assert program_advice("start with --rebuild-all.", "streams.a") == "start with --set streams.a.rebuild-all=true."


@pytest.mark.parametrize(
    ("kind", "exit_code", "is_orderly"),
    [(PartKind.BROKER, 0, True), (PartKind.BROKER, 1, False), (PartKind.SERVICES, 1, True)],
)
def test_a_stop_is_not_orderly_if_the_broker_exits_with_an_error(kind, exit_code, is_orderly):
    async def stop(_timeout_s):
        process.exit_code = exit_code
        return True

    process = Mock(checked=None, exit_code=None, stop=stop)
    process.spec = PartSpec(kind, "part", {})
    part = SupervisedPart(process, SupervisorConfig(), spawn=Mock(), note=Mock(), may_restart=Mock())
    assert asyncio.run(part.stop_in_time()) is is_orderly


@pytest.mark.parametrize("exits", [False, True])
def test_a_service_is_announced_only_once_its_port_listens(monkeypatch, exits):
    spec = PartSpec(PartKind.SERVICES, "services.web", {}, url="http://localhost:8000")
    process = Mock(exit_code=None, start=AsyncMock(), until=AsyncMock(return_value=True))
    process.spec = spec
    events = []

    def is_listening(_):
        is_open = len(events) == 2
        events.append("open" if is_open else "closed")
        if exits and len(events) == 2:
            process.exit_code = 1
        return is_open

    monkeypatch.setattr(supervised_part, "is_listening", is_listening)
    monkeypatch.setattr(supervised_part, "_PORT_POLL_S", 0)
    asyncio.run(SupervisedPart(process, SupervisorConfig(), Mock(), events.append, AsyncMock())._run_process())
    announced = [] if exits else ["open", "services.web is running at http://localhost:8000"]
    assert events == ["closed", "closed", *announced]


@pytest.mark.parametrize(("error", "restarts"), [(mismatch("red", "blue"), False), ("exited with 4", True)])
def test_a_part_whose_token_is_for_another_tenant_is_not_restarted(error, restarts):
    process = Mock(checked=None, exit_code=4)
    process.spec = PartSpec(PartKind.STREAMS, "streams.a", {})
    part = SupervisedPart(process, SupervisorConfig(), spawn=Mock(), note=Mock(), may_restart=Mock())
    part.error = error
    assert part._should_restart(1.0) is restarts
