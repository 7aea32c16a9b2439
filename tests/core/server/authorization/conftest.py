"""A broker with an authorizer, its administrator and a stranger."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.security.acl import AclOperation, AclResourceType, PatternType
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.authorized_broker import ME, SETTINGS, STRANGER, allow
from tests.support.wire.connection import Wire


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("guarded"), SETTINGS) as started:
        with Wire(started.host, started.port) as wire:
            topics = [CreatableTopic("secret", 1, 1), CreatableTopic("open", 1, 1)]
            wire.call(CreateTopicsRequest(topics), CreateTopicsResponse, 7)
            allow(wire, ME, AclResourceType.CLUSTER, "kafka-cluster", AclOperation.ALL)
            for kind in (AclResourceType.TOPIC, AclResourceType.GROUP, AclResourceType.TRANSACTIONAL_ID):
                allow(wire, ME, kind, "*", AclOperation.ALL)
            allow(
                wire,
                host=STRANGER,
                resource=AclResourceType.TOPIC,
                name="op",
                operation=AclOperation.READ,
                pattern=PatternType.PREFIXED,
            )
            allow(wire, STRANGER, AclResourceType.TOPIC, "open", AclOperation.WRITE)
        yield started
        assert started.errors == []


@pytest.fixture
def me(broker: InProcessBroker) -> Iterator[Wire]:
    with Wire(broker.host, broker.port) as wire:
        yield wire


@pytest.fixture
def stranger(broker: InProcessBroker) -> Iterator[Wire]:
    with Wire(broker.host, broker.port, source=STRANGER) as wire:
        yield wire
