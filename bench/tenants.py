"""What tenants cost: a tenant's small requests, and the memory of idle tenants.

The peer is Moldau without tenants, with the same authorizer and login and a user who has an ACL. Every round starts its
broker anew, because the memory that a process happens to get changes its rate.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from typing import Any

from bench.figures import Better, Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage, run_program
from moldau.client.admin import acls, tenants, users
from moldau.client.config import Connection
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from moldau.core.protocol.schema import schema_of
from moldau.core.server.dispatch.counters import error_fields
from moldau.security.acl_text import parse
from moldau.security.sasl.scram import ScramMechanism
from moldau.security.tenants.settings import ADMINS, ID, TENANT_RESOURCE
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.security.sasl_logins import by_password
from tests.support.wire import batches
from tests.support.wire.connection import Wire, frame
from tests.support.wire.simple_requests import Topic, fetch_request, new_topic, produce

WITHOUT_TENANTS = "Moldau without tenants"
MODE = "page-cache"
CONNECTIONS = 10
IDLE_TENANTS = 1000
PASSWORD = "secret"
TOPIC = "small"
PARTITIONS = 4

_SETTINGS = {
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": "User:ANONYMOUS",
    "moldau.durability": MODE,
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
        "org.apache.kafka.common.security.plain.PlainLoginModule required "
        f'user_app="{PASSWORD}" "user_red/app"="{PASSWORD}";'
    ),
}


@dataclass(frozen=True, slots=True)
class Secured:
    """A running broker. `user` may use `topic`."""

    broker: MoldauBroker
    port: int
    user: str
    topic: Topic

    def login(self) -> Wire:
        return _login(self.broker, self.port, self.user)


def _login(broker: MoldauBroker, port: int, user: str) -> Wire:
    wire = Wire(broker.host, port)
    if by_password(wire, user, PASSWORD).error_code:
        raise ClientFailed(f"{user} cannot log in")
    return wire


def secured(side: Side) -> AbstractContextManager[Secured]:
    return secured_broker(side, {}, has_tenant=side.name == "moldau")


@dataclass(frozen=True, slots=True)
class Comparison:
    """A feature whose cost is measured. `start` runs a broker, which has the feature only on the side `moldau`."""

    name: str
    label: str
    against: str
    start: Callable[[Side], AbstractContextManager[Secured]]


TENANT = Comparison("tenant", "a tenant's", WITHOUT_TENANTS, secured)


@contextmanager
def secured_broker(side: Side, settings: dict[str, str], *, has_tenant: bool) -> Iterator[Secured]:
    broker = MoldauBroker(side.broker.directory / "secured", _SETTINGS | settings)
    port = free_port()
    broker.more_listeners.append(f"SASL_PLAINTEXT://{broker.host}:{port}")
    try:
        with broker:
            root = Connection.build(broker.bootstrap, "")
            if has_tenant:
                tenants.create_tenant(root, "red")
            user, stored = ("red/app", f"red.{TOPIC}") if has_tenant else ("app", TOPIC)
            acls.create_acls(root, parse(f"allow User:{user} all on topic {stored}"))
            with _login(broker, port, user) as wire:
                topic = new_topic(wire, PARTITIONS, TOPIC)
                produce(wire, topic, batches.build([bytes(100)]))
            yield Secured(broker, port, user, topic)
    finally:
        shutil.rmtree(broker.directory, ignore_errors=True)


@contextmanager
def _usage(broker: MoldauBroker) -> Iterator[Usage]:
    used = Usage()
    start = time.monotonic()
    cpu = broker.cpu_seconds()
    yield used
    used.seconds, used.cpu_seconds = time.monotonic() - start, broker.cpu_seconds() - cpu


@dataclass(slots=True)
class SecuredProduce:
    """One-record batches with acks=all in a closed loop: one per request, or one for each of several partitions."""

    batches: int
    comparison: Comparison = TENANT
    own_brokers: bool = True
    name: str = field(init=False)
    figures: tuple[Figure, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"{self.comparison.name}-produce-{self.batches}"
        what = f"{self.comparison.label} small produce" + f", {self.batches} partitions at once" * (self.batches > 1)
        self.figures = (
            Figure(f"{what}: rate", "requests/s", MODE, Better.HIGHER, self.comparison.against),
            Figure(f"{what}: broker CPU per request", "us", MODE, against=self.comparison.against),
        )

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round warms up its own broker."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with self.comparison.start(side) as site:
            self._run(site, scale.warm_up_seconds / 2)
            with _usage(site.broker) as used:
                answer = self._run(site, scale.seconds)
        rate, cpu = self.figures
        return Measured({rate: answer["rate"], cpu: used.cpu_seconds / answer["requests"] * 1e6}, used)

    def _run(self, site: Secured, seconds: float) -> dict[str, float]:
        return run_program(
            "produce_load",
            host=site.broker.host,
            port=site.port,
            user=site.user,
            password=PASSWORD,
            topic=TOPIC,
            partitions=self.batches,
            each=self.batches,
            connections=CONNECTIONS,
            seconds=seconds,
            warmup=0,
        )


@dataclass(slots=True)
class SecuredRequests:
    """One request, repeated in a closed loop. The client is slower than the broker, so the broker's CPU time counts."""

    api: str
    request: Callable[[Topic], Any]
    version: int
    comparison: Comparison = TENANT
    own_brokers: bool = True
    name: str = field(init=False)
    figures: tuple[Figure, ...] = field(init=False)

    def __post_init__(self) -> None:
        self.name = f"{self.comparison.name}-{self.api.lower()}"
        what = f"{self.comparison.label} small {self.api}: rate"
        self.figures = (Figure(what, "requests/CPU s", MODE, Better.HIGHER, self.comparison.against),)

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Each round warms up its own broker."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        with self.comparison.start(side) as site, site.login() as wire:
            request = self.request(site.topic)
            response = APIS[schema_of(type(request)).key].response
            answer = wire.call(request, response, self.version)
            places = error_fields(response)
            if places is not None and any(places.codes(answer)):
                raise ClientFailed(f"{self.api} failed: {answer}")
            payload = frame(request, self.version, 0)
            _repeat(wire, payload, scale.warm_up_seconds / 4)
            with _usage(site.broker) as used:
                count = _repeat(wire, payload, scale.seconds)
        return Measured({self.figures[0]: count / used.cpu_seconds}, used)


def _repeat(wire: Wire, payload: bytes, seconds: float) -> int:
    count = 0
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        wire.send_frame(payload)
        wire.receive_frame()
        count += 1
    return count


@dataclass(slots=True)
class IdleTenants:
    """The growth of a broker's resident memory by tenants that each have limits and an administrator with a login."""

    name: str = "tenant-idle"
    own_brokers: bool = True
    figures: tuple[Figure, ...] = (
        Figure(f"{IDLE_TENANTS:,} idle tenants: memory", "MB", MODE, against=WITHOUT_TENANTS),
    )

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Nothing to warm up."""

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name != "moldau":
            return Measured({}, Usage())
        settings = {ID: "", ADMINS: "User:admin", "max.partitions": "200", "max.storage.bytes": str(1 << 30)}
        configs = [AlterableConfig(key, 0, value) for key, value in settings.items()]
        with secured(side) as site, Wire(site.broker.host, site.broker.port) as root, _usage(site.broker) as used:
            before = site.broker.rss_bytes()
            connection = Connection.build(site.broker.bootstrap, "")
            for number in range(IDLE_TENANTS):
                resource = AlterConfigsResource(TENANT_RESOURCE, f"team-{number}", configs)
                answer = root.call(IncrementalAlterConfigsRequest([resource]), IncrementalAlterConfigsResponse, 1)
                if answer.responses[0].error_code:
                    raise ClientFailed(f"cannot create a tenant: {answer}")
                users.set_password(connection, f"team-{number}/admin", PASSWORD, [ScramMechanism.SCRAM_SHA_256])
            time.sleep(scale.idle_seconds)
            grown = site.broker.rss_bytes() - before
        return Measured({self.figures[0]: grown / 1e6}, used)


def _fetch(topic: Topic) -> FetchRequest:
    return fetch_request(topic)


def _metadata(topic: Topic) -> MetadataRequest:
    return MetadataRequest([MetadataRequestTopic(name=topic.name)])


def _list_offsets(topic: Topic) -> ListOffsetsRequest:
    return ListOffsetsRequest(-1, 0, [ListOffsetsTopic(topic.name, [ListOffsetsPartition(0, -1, -1)])])


def tenant_rows() -> list[Row]:
    return [
        SecuredProduce(1),
        SecuredProduce(PARTITIONS),
        SecuredRequests("Fetch", _fetch, 17),
        SecuredRequests("Metadata", _metadata, 12),
        SecuredRequests("ListOffsets", _list_offsets, 7),
        IdleTenants(),
    ]
