"""Tasks whose converters use a schema registry, while it is down and after it is back."""

from __future__ import annotations

import json
import threading
from typing import Any

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect.runtime.tasks import TaskState
from moldau.serialization.registry_client import RegistryClient, RegistryNotListening
from tests.support.apps.connect_rig import ConnectRig
from tests.support.registry.confluent_serdes import deserialized, serialized
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PASSWORD = "not-for-logs"
WAITING = "waiting for the schema registry"


@pytest.fixture
def down(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """While it is set, Moldau's clients cannot connect to the registry."""
    is_down = threading.Event()
    request = RegistryClient.request

    def gated(client: RegistryClient, *args: Any, **more: Any) -> Any:
        if is_down.is_set() and threading.current_thread() is not threading.main_thread():
            raise RegistryNotListening(f"cannot connect to {client.url}")
        return request(client, *args, **more)

    monkeypatch.setattr(RegistryClient, "request", gated)
    return is_down


@pytest.fixture
def avro(registry: str) -> dict[str, str]:
    return {
        "value.converter": "AvroConverter",
        "value.converter.schema.registry.url": registry.replace("//", f"//ann:{PASSWORD}@"),
        "value.converter.retries.max.wait.ms": "20",
        "errors.tolerance": "all",
    }


@pytest.mark.parametrize("transactions", ["enabled", "disabled"])
def test_a_source_waits_and_writes_each_line_once(
    rig: ConnectRig,
    registry: str,
    avro: dict[str, str],
    down: threading.Event,
    caplog: pytest.LogCaptureFixture,
    transactions: str,
) -> None:
    """With transactions the file source uses the bulk producer."""
    config = rig.source(**avro, parser="logfmt") | {"connector.class": "FileStreamSource"}
    rig.input.write_text("a=1\n")
    with rig.worker(exactly_once_source_support=transactions) as worker:
        (task,) = worker.create(config).tasks
        wait_until(lambda: task.records == 1)
        down.set()
        with rig.input.open("a") as file:
            file.write("b.c=3 a=2\n")  # it needs a new version
        wait_until(lambda: WAITING in task.trace)
        assert (task.state, task.restarts, task.skipped) == (TaskState.RUNNING, 0, 0)
        assert PASSWORD not in task.trace + caplog.text
        if transactions == "disabled":
            worker.restart_task("lines", 0)  # it stops although it waits
            assert not task.alive
            (task,) = worker.get("lines").tasks
            wait_until(lambda: WAITING in task.trace)
        down.clear()
        wait_until(lambda: len(rig.values()) == 2)
        assert (task.trace, task.restarts) == ("", 0)
    with RegistryClient(registry) as client:  # the second version continues the first
        fields = json.loads(client.version("lines-value").text)["fields"]
    assert [field["name"] for field in fields[-3:]] == ["a", "timestamp_missing", "b_c"]
    assert [(each["a"], each.get("b_c")) for each in deserialized(registry, "lines", rig.values())] == [
        ("1", None),
        ("2", "3"),
    ]


def test_a_sink_waits_in_its_group_and_skips_only_bad_records(
    rig: ConnectRig, registry: str, avro: dict[str, str], down: threading.Event
) -> None:
    down.set()
    rig.produce(b"not Avro")
    rig.produce(serialized(registry, "AVRO", "lines", '"string"', "0"))
    more = {"errors.deadletterqueue.topic.name": "dead", "consumer.override.max.poll.records": "2"}
    with rig.worker() as worker:
        (task,) = worker.create(rig.sink(**avro, **more)).tasks
        wait_until(lambda: WAITING in task.trace)
        for number in range(1, 5):
            rig.produce(serialized(registry, "AVRO", "lines", '"string"', str(number)))
        assert [group.state.lower() for group in Admin(rig.connection).groups()] == ["stable"]
        down.clear()
        wait_until(lambda: task.records == 5)
        assert (task.trace, task.restarts, task.skipped) == ("", 0, 1)
    assert list(map(json.loads, rig.output.read_text().splitlines())) == list("01234")
    assert rig.values("dead") == [b"not Avro"]


@pytest.mark.parametrize("is_source", [True, False])
def test_once_does_not_wait_forever(
    rig: ConnectRig, avro: dict[str, str], down: threading.Event, is_source: bool
) -> None:
    down.set()
    rig.grow(1)
    rig.produce(b"\0\0\0\0\1\0")
    task = rig.once((rig.source if is_source else rig.sink)(**avro), moldau_once_registry_timeout_ms="100")
    assert "still unavailable after moldau.once.registry.timeout.ms=100" in str(task.failure)
    assert task.skipped == 0


def test_an_incompatible_schema_fails_the_task_and_skips_nothing(
    rig: ConnectRig, registry: str, avro: dict[str, str]
) -> None:
    serialized(registry, "AVRO", "lines", '"long"', 1)
    rig.grow(1)
    task = rig.once(rig.source(**avro))
    assert task.trace.startswith("the schema is incompatible with subject lines-value")
    assert (task.state, task.skipped, rig.values()) == (TaskState.FAILED, 0, [])
