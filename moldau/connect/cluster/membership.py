"""Tracks which workers are alive, through their membership in the consumer group `group.id`.

A worker joins with a consumer that reads nothing, and describes the group. Kafka Connect uses the same group with
another protocol type, so the coordinator never admits both kinds of workers at the same time.
"""

from __future__ import annotations

import logging
import math
import secrets
import threading
import time
import zlib
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException

from moldau.client.config import Connection
from moldau.client.diagnostics.tenant_limits import with_limit_note
from moldau.client.errors import Unreachable, raise_for_error
from moldau.client.groups.group_admin import coordinator_of
from moldau.client.model import CONNECT_WORKER
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.tls_renewal import TlsWatch
from moldau.connect.runtime.tasks import summary
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base import errors
from moldau.core.base.errors import ConfigError, ErrorCode, MoldauError
from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse

logger = logging.getLogger("moldau.connect")

_DESCRIBE_S = 0.4  # the interval between DescribeGroups requests
_JOINING_DESCRIBE_S = 0.05
_RETRY_S = 1.0
_KAFKA_CONNECT = "connect"  # the protocol type of Kafka Connect's groups


def worker_of(member: str) -> str:
    """Return the `worker_id` that is part of a member's name."""
    return member.partition("@")[2]


@dataclass(eq=False, repr=False)
class Membership:
    """Keeps this worker in the cluster's group, and tracks the other members.

    `name` is this process's client id in the group. Names sort by start time, and the oldest member is the leader.

    `topic_group` returns the id of the group that wrote the latest task assignment to the config topic.
    """

    connection: Connection
    settings: WorkerSettings
    worker_id: str
    on_change: Callable[[], None]
    topic_group: Callable[[], str]

    def __post_init__(self) -> None:
        # Only members with this prefix count. Other consumers in the group, and workers that use another config topic,
        # would not run the tasks assigned to them.
        self._prefix = f"{CONNECT_WORKER}{zlib.crc32(self.settings.config_topic.encode()):08x}-"
        self.name = f"{self._prefix}{time.time_ns() // 1_000_000:012x}{secrets.token_hex(3)}@{self.worker_id}"
        self.members: frozenset[str] = frozenset()  # from the last DescribeGroups response
        self.problem = "it has not joined yet"  # the reason to report while `is_member` is false
        # After a DescribeGroups response lists this worker, its membership is certain for this long. One heartbeat
        # interval is subtracted, because the last heartbeat may be that much older than the response.
        self._lease_s = (self.settings.session_ms - self.settings.heartbeat_ms) / 1000
        self._member_until_s = -math.inf
        self._describing = threading.Lock()
        self._brokers = BrokerPool(self.connection)
        self._coordinators: dict[str, BrokerConnection] = {}  # by group
        self._stops = threading.Event()
        self._thread = threading.Thread(target=self._run, name="membership", daemon=True)

    @property
    def is_member(self) -> bool:
        """Whether this worker is in the group. It turns false as soon as the session may have expired."""
        return time.monotonic() < self._member_until_s

    @property
    def leader(self) -> str:
        return min(self.members, default="")

    @property
    def leads(self) -> bool:
        return self.is_member and self.leader == self.name

    def is_of_another_cluster(self, member: str) -> bool:
        """Return whether `member` is a worker that uses another config topic."""
        return member.startswith(CONNECT_WORKER) and not member.startswith(self._prefix)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """Leave the group, so that the others take over at once."""
        self._stops.set()
        if self._thread.is_alive():
            self._thread.join(self.connection.timeout_s)
        if not self._thread.is_alive():
            with self._describing:
                self._member_until_s = -math.inf
                self._brokers.close()

    def describe(self) -> frozenset[str]:
        """Fetch and return the group's members, and update whether this worker is among them.

        Raise ConfigError if another cluster uses the group or the config topic. Raise Unreachable or KafkaError if the
        request fails.
        """
        with self._describing:
            if self._stops.is_set():
                raise Unreachable("this worker is leaving its group")
            asked_s = time.monotonic()
            before = (self.members, self.is_member)
            try:
                self._check_topic_group()
                members = self.members = self._ask(self.settings.group)
            except MoldauError as error:
                self._brokers.close()
                self._brokers = BrokerPool(self.connection)
                self._coordinators = {}
                self.problem = str(error)
                raise
            self._member_until_s = asked_s + self._lease_s if self.name in members else -math.inf
            if self.name in members:
                self.problem = "its session has expired"
        if before != (members, self.is_member):
            self.on_change()
        return members

    def _check_topic_group(self) -> None:
        """Raise ConfigError if running workers of another group use the same config topic.

        Each group has its own leader. Two leaders would keep reassigning each other's tasks, and would fence the wrong
        producers.
        """
        other = self.topic_group()
        if other in ("", self.settings.group):
            return
        try:
            workers = sorted(map(worker_of, self._ask(other)))
        except errors.KafkaError as error:
            if error.code != ErrorCode.GROUP_AUTHORIZATION_FAILED:
                raise
            # Skip the check, because this user has no permission to describe the other group. There may be no conflict
            # at all: `other` may be this cluster's previous group.id.
            return
        if workers:
            self._member_until_s = -math.inf
            raise ConfigError(
                f"topic {self.settings.config_topic} belongs to the cluster with group.id={other}, which runs on "
                f"{', '.join(workers)}: join with that group.id, or choose other config, status and offset topics"
            )

    def _ask(self, name: str) -> frozenset[str]:
        """Return the workers in group `name` that use this config topic.

        Raise ConfigError if Kafka Connect workers are in the group.
        """
        if name not in self._coordinators:
            self._coordinators[name], _ = coordinator_of(self._brokers, name)
        (group,) = self._coordinators[name].ask(DescribeGroupsRequest([name]), DescribeGroupsResponse).groups
        if group.error_code != ErrorCode.GROUP_ID_NOT_FOUND:
            raise_for_error(group.error_code, group.error_message, resource=f"group {name}")
        if group.protocol_type == _KAFKA_CONNECT and group.members:
            hosts = ", ".join(sorted({member.client_host.lstrip("/") for member in group.members}))
            raise ConfigError(
                f"Kafka Connect is running in group {name}, on {hosts}, and cannot share a cluster with Moldau: stop "
                "all Kafka Connect workers first, or use another group.id and other topics"
            )
        return frozenset(member.client_id for member in group.members if member.client_id.startswith(self._prefix))

    def _run(self) -> None:
        """Keep this worker in the Connect cluster's group, and rejoin after errors."""
        while not self._stops.is_set():
            try:
                self._stay_in_group()
            except (KafkaException, MoldauError) as error:
                problem = with_limit_note(self.connection, summary(error))
                if problem != self.problem:
                    logger.warning("cannot join group %s: %s", self.settings.group, problem)
                self.problem = problem
            except Exception:
                logger.exception("unexpected error; rejoining group %s", self.settings.group)
            self._stops.wait(_RETRY_S)

    def _stay_in_group(self) -> None:
        """Join the group and keep refreshing its members, until the worker stops or its certificates change."""
        certificates = TlsWatch(self.connection.settings)
        with closing(self._join()) as consumer:
            while not self._stops.is_set() and not certificates.is_outdated():
                message = consumer.poll(0)
                error = None if message is None else message.error()
                if error is not None and (error.fatal() or error.code() == ErrorCode.GROUP_MAX_SIZE_REACHED):
                    raise KafkaException(error)
                if error is not None and error.code() != KafkaError._PARTITION_EOF:
                    self.problem = error.str()
                try:
                    is_joining = self.name not in self.describe()
                except MoldauError as failure:  # the consumer reconnects by itself, and keeps its membership
                    logger.debug("group %s cannot be described: %s", self.settings.group, failure)
                    is_joining = False
                self._stops.wait(_JOINING_DESCRIBE_S if is_joining else _DESCRIBE_S)

    def _join(self) -> Consumer:
        """Return a consumer that joins the group but reads no partitions."""
        settings = self.settings
        named = replace(self.connection, settings={**self.connection.settings, "client.id": self.name})
        consumer = named.consumer(
            {
                "group.id": settings.group,
                "enable.auto.commit": False,
                "allow.auto.create.topics": False,
                "session.timeout.ms": settings.session_ms,
                "heartbeat.interval.ms": settings.heartbeat_ms,
                # Allow long gaps between polls, because DescribeGroups may block this thread on an unresponsive broker.
                "max.poll.interval.ms": max(settings.rebalance_ms, settings.session_ms),
                "reconnect.backoff.max.ms": 1000,
            }
        )

        def read_nothing(consumer: Consumer, _partitions: list[Any]) -> None:
            consumer.assign([])

        consumer.subscribe([settings.config_topic], on_assign=read_nothing)
        return consumer
