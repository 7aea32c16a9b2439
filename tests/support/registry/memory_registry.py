"""Parts of a schema registry for tests: its topic and its leader in memory, and members of other registries' groups."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
from moldau.core.protocol.stored.schemas import SchemasRecord
from moldau.registry.changes import schema_changes
from moldau.registry.changes.schema_changes import RegistryDecision, SubmittedSchema, leader_record
from moldau.registry.errors import RegistryError
from moldau.registry.leader.election import NotRegistryLeader
from moldau.registry.store.schema_parser import SchemaParser
from moldau.registry.store.state import RegistryState
from moldau.registry.store.topic import RegistryView


class MemoryTopic:
    """Stands for a SchemasTopic. `records` is what a topic would hold, without compaction."""

    problem = ""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self.records: list[SchemasRecord] = []
        self.state = RegistryState()
        self.view = RegistryView(self.state, SchemaParser(self.state))

    @property
    def position(self) -> int:
        return len(self.records)

    def wait_until(self, position: int, timeout_s: float) -> bool:
        return position <= self.position

    def append(self, *records: SchemasRecord) -> None:
        for each in records:
            self.records.append(each)
            self.state.replay(each.key, each.value)

    def put(self, key: Any, value: Any) -> None:
        """A record given as JSON values."""
        text = None if value is None else json.dumps(value).encode()
        self.append(SchemasRecord(json.dumps(key, separators=(",", ":")).encode(), text))


class MemoryLeader:
    """Stands for a Leadership. `elsewhere`: the address of the one that leads."""

    read_only = ""
    group = "test"

    def __init__(self, topic: MemoryTopic, elsewhere: str | None = None) -> None:
        self.topic = topic
        self.elsewhere = elsewhere

    @property
    def leads(self) -> bool:
        return self.elsewhere is None

    def write(self, decide: Callable[[RegistryView], RegistryDecision]) -> Any:
        if self.elsewhere is not None:
            raise NotRegistryLeader(self.elsewhere)
        decision = decide(self.topic.view)
        if decision.records:
            self.topic.append(*decision.records, leader_record(self.topic.state, "http://here"))
        return decision.answer


def done(topic: MemoryTopic, decision: RegistryDecision) -> Any:
    """Write what was decided; its answer."""
    topic.append(*decision.records)
    return decision.answer


def register(topic: MemoryTopic, subject: str, text: str, **more: Any) -> Any:
    return done(topic, schema_changes.register(*topic.view, subject, SubmittedSchema(text, **more)))


def refused(code: int) -> Any:
    return pytest.raises(RegistryError, check=lambda refusal: refusal.code == code)


def record(*fields: str, **defaults: Any) -> str:
    """An Avro record of numbers; `defaults` are further fields."""
    each = [{"name": name, "type": "int"} for name in fields]
    each += [{"name": name, "type": "int", "default": value} for name, value in defaults.items()]
    return json.dumps({"type": "record", "name": "R", "fields": each}, separators=(",", ":"))


@contextmanager
def joined_as(connection: Connection, group: str, protocol_type: str) -> Iterator[None]:
    """A member of a group whose protocol has that type, as Confluent's registries are of `sr`."""
    with BrokerPool(connection) as brokers:
        found = brokers.any.ask(FindCoordinatorRequest(coordinator_keys=[group]), FindCoordinatorResponse)
        link = brokers.node(found.coordinators[0].node_id)
        request = JoinGroupRequest(
            group, 30_000, 30_000, "", None, protocol_type, [JoinGroupRequestProtocol("v0", b"{}")]
        )
        request.member_id = link.ask(request, JoinGroupResponse).member_id
        answer = link.ask(request, JoinGroupResponse)
        assert answer.error_code == 0
        yield
        link.ask(LeaveGroupRequest(group, members=[MemberIdentity(answer.member_id)]), LeaveGroupResponse)
