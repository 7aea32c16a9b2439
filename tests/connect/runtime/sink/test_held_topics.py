"""A topic that cannot be written waits, with its error and without a commit, while the other topics go on."""

from __future__ import annotations

import json

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.pipeline.model import PipelineError
from moldau.connect.runtime.held_topics import HeldTopics, TopicFailure
from moldau.connect.runtime.sink.call_watch import CallWatch
from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.views import task_view
from moldau.core.base.backoff import Backoff
from tests.connect.runtime.sink.test_target_outage import write_numbers
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.web_server import Reply, WebServer
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

FAILURE = TopicFailure(ValueError(), PipelineError("no"), "no")


def test_several_suspects_get_only_one_run_without_a_delay() -> None:
    held = HeldTopics(Backoff(1, 1))
    assert [held.blame(topics, FAILURE) for topics in (set(), {"a", "b"}, {"a", "b"})] == [False, True, False]
    assert not held.paused


def test_held_topics_are_retried_in_turn() -> None:
    held = HeldTopics(Backoff(5, 5), iter([100, 110, 120, 130, 130, 131, 140]).__next__)

    def next_paused() -> list[str]:
        held.retry_if_due()
        return sorted(held.paused)

    held.blame({"a"}, FAILURE)
    held.blame({"b"}, FAILURE)
    assert [next_paused(), next_paused()] == [["a", "b"], ["b"]]
    held.blame({"a"}, FAILURE)
    assert [next_paused(), next_paused()] == [["a", "b"], ["a"]]
    held.release("b")
    assert (next_paused(), next_paused(), list(held.failures)) == ([], [], ["a"])
    assert (next_paused(), held.failures) == ([], {})  # another task has its records


def test_what_a_call_waits_for_is_among_the_errors() -> None:
    task = WorkerTask("out", print, Backoff(1, 1))
    calls = CallWatch(task)
    with calls:
        calls.check()
        calls.check()
        assert "no response" in task_view(task).errors[0].message
        calls.report_retry("a deadlock")
        assert "a deadlock" in task_view(task).errors[0].message
    assert not task_view(task).errors


@pytest.mark.slow
@pytest.mark.parametrize(("status", "state"), [(404, TaskState.FAILED), (503, TaskState.RUNNING)])
def test_a_sink_that_buffers_writes_its_other_topics(rig: ConnectRig, status: int, state: TaskState) -> None:
    def stored(path: str) -> list[int]:
        return [value for request in server.accepted if request.path == path for value in json.loads(request.body)]

    make_topic(rig.connection.bootstrap, "bad", 1)
    write_numbers(rig, [1, 2], "bad")
    write_numbers(rig, [1, 2])
    config = {"name": "out", "connector.class": "HttpSink", "topics": "bad,lines", "retry.backoff.ms": "1"}
    with WebServer(lambda request: Reply(status if request.path == "/bad" else 200)) as server, rig.worker() as worker:
        (task,) = worker.create(config | {"http.api.url": server.url + "/${topic}"}).tasks
        wait_until(lambda: any("topic bad is held back" in error.message for error in task_view(task).errors))
        write_numbers(rig, [3])
        wait_until(lambda: Admin(rig.connection).committed("connect-out").get(("lines", 0)) == 3)
        assert (task.state, Admin(rig.connection).committed("connect-out").get(("bad", 0), 0)) == (state, 0)
        server.respond = lambda _: Reply()
        wait_until(lambda: stored("/bad") and task.state is TaskState.RUNNING and not task_view(task).errors)
    assert (stored("/bad"), stored("/lines")) == ([1, 2], [1, 2, 3])
