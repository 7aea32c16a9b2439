"""Elects the leader, which is the only registry that may write.

The registries form a consumer group. The member that gets the schemas partition is the leader.

A new leader fences the previous one through their shared transactional id, reads the topic to the end, and writes its
address to the topic. Only then does it handle write requests. The other registries forward writes to that address.

While Confluent's registry is active on the topic, or a mirror writes it, no Moldau registry becomes leader.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaException

from moldau.client.admin.configs import mirror_config_values
from moldau.client.config import Connection
from moldau.client.diagnostics.tenant_limits import with_limit_note
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.tls_renewal import TlsWatch
from moldau.core.base.backoff import Backoff
from moldau.core.base.errors import ErrorCode, MoldauError
from moldau.core.protocol.mirrors import HIDDEN_MIRROR, MIRROR, NEW_SUBJECTS_ADVICE
from moldau.registry import errors
from moldau.registry.changes.schema_changes import RegistryDecision, leader_record
from moldau.registry.errors import RegistryError
from moldau.registry.leader.confluent_group import ConfluentGroup
from moldau.registry.store.topic import RegistryView, SchemasTopic
from moldau.registry.store.writer import NotWritten, SchemasWriter, WriteOutcomeUnknown

logger = logging.getLogger("moldau.registry")

SESSION_MS = 10_000  # after a crash, another registry takes over within this time
POLL_S = 0.2
WRITABLE_CHECK_S = 1.0  # how long the check for other writers is cached
RETRY_S = 0.2
RETRY_LONGEST_S = 5.0
READ_S = 120.0  # how long a new leader may take to read the topic


class NotRegistryLeader(MoldauError):
    """This registry is not the leader. `address` is the leader's URL, or empty if it is unknown."""

    def __init__(self, address: str) -> None:
        super().__init__(f"the leader is {address or 'not known'}")
        self.address = address


class LeaderElection:
    """Takes part in the leader election, and performs writes while this registry leads.

    `address` is the URL by which other registries reach this one. Any thread may call `write`.
    """

    def __init__(
        self, connection: Connection, topic: SchemasTopic, group: str, address: str, cluster_id: str = ""
    ) -> None:
        self._cluster_id = cluster_id
        self.read_only = ""  # the reason why the registry is read-only, or "" if it is writable
        self.address = address
        self._connection = connection
        self._topic = topic
        self.group = group
        self._confluent = ConfluentGroup(connection)
        self._checked_until_s = 0.0
        self._writing = threading.Lock()
        self._writer: SchemasWriter | None = None
        self._is_assigned = False
        self._stops = threading.Event()
        self._backoff = Backoff(RETRY_S, RETRY_LONGEST_S)
        self._retry_at_s = 0.0
        self._thread = threading.Thread(target=self._run, name="leadership", daemon=True)

    @property
    def leads(self) -> bool:
        return self._writer is not None

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """Leave the group, so that another registry can take over at once."""
        self._stops.set()
        if self._thread.is_alive():
            self._thread.join()
        self._confluent.close()

    def write(self, decide: Callable[[RegistryView], RegistryDecision]) -> Any:
        """Call `decide` with the current state, write the records that it returns, and return its response.

        Raise NotRegistryLeader on a follower. Raise RegistryError if the request fails or its outcome is unknown.
        """
        with self._writing:
            state = self._topic.view.state
            # Ignore a leader from another cluster. A mirrored schemas topic names the source's registry as the leader,
            # and writes must not be forwarded there.
            is_local = state.leader_cluster == self._cluster_id or not (state.leader_cluster or self._is_assigned)
            leader = state.leader if is_local else ""
            if self._writer is not None or self._is_assigned or not (leader and state.leader_cluster):
                self._check_writable()  # If the topic has another writer, report that instead of a missing leader.
            writer = self._writer
            if writer is None:
                raise NotRegistryLeader("" if leader == self.address else leader)
            try:
                return self._decide_and_store(writer, decide)
            except NotWritten as error:
                self._resign(str(error))
                if not self._is_assigned:
                    raise self._not_stored(error) from None
            return self._retry_write(decide)

    def _retry_write(self, decide: Callable[[RegistryView], RegistryDecision]) -> Any:
        """Retry a write with a new producer, after an attempt that has stored nothing.

        This helps if the transactional id has expired, for example after a week without writes.
        """
        try:
            return self._decide_and_store(self._become_leader(), decide)
        except RegistryError:
            raise
        except (KafkaException, MoldauError) as error:
            self._resign(_text(error))
            raise self._not_stored(error) from None

    def _decide_and_store(self, writer: SchemasWriter, decide: Callable[[RegistryView], RegistryDecision]) -> Any:
        """Call `decide`, write its records, and return its response once they have been read back.

        Raise NotWritten if nothing was stored, and RegistryError for any other failure.
        """
        records, response = decide(self._topic.view)
        if not records:
            return response
        if any(record.value is None for record in records):
            # Also store the largest schema ids. A tombstone may delete the schema with the largest id, and that id must
            # never be reused.
            records = [*records, leader_record(self._topic.view.state, self.address, self._cluster_id)]
        try:
            last = writer.write(records)
        except WriteOutcomeUnknown as error:
            self._resign(str(error))
            why = f"It is unknown whether the change was stored; retry the request: {error}"
            raise RegistryError(errors.TIMED_OUT, why) from None
        if not self._topic.wait_until(last + 1, self._connection.timeout_s):
            # Stop leading, because further requests must not be checked against a state that lacks this write.
            self._resign("the written records could not be read back")
            raise RegistryError(errors.TIMED_OUT, "The change was stored but is not readable yet; retry the request")
        return response

    def _resign(self, why: str) -> None:
        logger.log(logging.INFO if self._stops.is_set() else logging.WARNING, "no longer leading: %s", why)
        self._writer = None

    def _check_writable(self) -> None:
        """Raise RegistryError if a mirror or Confluent's registry writes the topic, or if the check fails.

        The result is cached briefly, and sets `read_only`.
        """
        now_s = time.monotonic()
        if now_s >= self._checked_until_s:
            try:
                why = self._other_writer()
            except MoldauError as error:
                raise errors.store_error(f"Nothing can be written now: {error}") from None
            self._checked_until_s = now_s + WRITABLE_CHECK_S
            self._set_read_only(why)
        if self.read_only:
            raise errors.not_permitted(f"This registry is read-only: {self.read_only}")

    def _other_writer(self) -> str:
        """Describe the mirror or Confluent registry that writes the topic. Return an empty string if there is none."""
        name = self._topic.name
        with BrokerPool(self._connection) as brokers:
            mirror = mirror_config_values(brokers, [name], MIRROR).get(name)
        if mirror == HIDDEN_MIRROR:
            return f"topic {name} is a copy. Change schemas at the source until it is promoted. {NEW_SUBJECTS_ADVICE}"
        if mirror:
            return f"topic {name} is a copy. Change schemas at the source until `moldau mirror promote {mirror}`"
        if self._confluent.is_active():
            return f"Confluent's registry is active on topic {name} (group {self._confluent.name})"
        return ""

    def _set_read_only(self, why: str) -> None:
        """Make the registry read-only for the reason `why`, or writable again if `why` is empty."""
        if why and not self.read_only:
            logger.warning("read-only: %s", why)
        if self.read_only and not why:
            logger.warning("no longer read-only")
            if self._writer is not None:
                self._resign("the topic has to be read to its end first")
        self.read_only = why

    # Group membership, which runs on its own thread

    def _run(self) -> None:
        """Stay in the election group until `close`, rejoining after errors and certificate renewals."""
        while not self._stops.is_set():
            consumer: Consumer | None = None
            try:
                certificates = TlsWatch(self._connection.settings)
                consumer = self._join()
                while not self._stops.is_set() and not certificates.is_outdated():
                    self._poll(consumer)
                    self._lead_if_assigned()
                if not self._stops.is_set():
                    self._revoked("its certificates were renewed")
            except (KafkaException, MoldauError) as error:
                logger.warning("cannot join group %s: %s", self.group, self._explained(error))
                self._stops.wait(self._backoff.failed())
            except Exception:
                logger.exception("unexpected error; rejoining group %s", self.group)
                self._stops.wait(self._backoff.failed())
            finally:
                self._revoked()
                if consumer is not None:
                    consumer.close()

    def _poll(self, consumer: Consumer) -> None:
        """Poll the consumer of the registry's leader election. Raise KafkaException if its group is full."""
        message = consumer.poll(POLL_S)
        error = None if message is None else message.error()
        if error is not None and error.code() == ErrorCode.GROUP_MAX_SIZE_REACHED:
            raise KafkaException(error)

    def _join(self) -> Consumer:
        """Join the election group with a consumer that only tracks whether it is assigned the partition."""
        settings = {
            "group.id": self.group,
            "enable.auto.commit": False,
            "auto.offset.reset": "latest",
            "session.timeout.ms": SESSION_MS,
            "allow.auto.create.topics": False,
        }
        consumer = self._connection.consumer(settings)

        def assigned(consumer: Consumer, partitions: list[Any]) -> None:
            consumer.assign(partitions)
            if partitions:
                consumer.pause(partitions)  # this consumer needs no records; SchemasTopic reads them
            self._is_assigned = bool(partitions)

        def revoked(*_: object) -> None:
            self._revoked()

        consumer.subscribe([self._topic.name], on_assign=assigned, on_revoke=revoked, on_lost=revoked)
        return consumer

    def _revoked(self, why: str = "the partition was reassigned") -> None:
        """Record that this registry has lost the partition, and stop leading."""
        self._is_assigned = False
        if self._writer is not None:
            with self._writing:
                self._resign("shutting down" if self._stops.is_set() else why)

    def _lead_if_assigned(self) -> None:
        """Try to become the leader if the group has assigned the partition to this registry."""
        now_s = time.monotonic()
        if self._writer is not None and self._topic.view.state.leader_cluster != self._cluster_id:
            with self._writing:
                self._resign("the topic was replaced")
        if self._writer is not None or not self._is_assigned or now_s < self._retry_at_s:
            return
        with self._writing:
            if self._writer is not None:  # a write request has already made this registry the leader
                return
            try:
                self._check_writable()
                self._become_leader()
                self._backoff.succeeded()
            except RegistryError:
                # Do not log here: `_check_writable` logs when the registry becomes read-only.
                self._retry_at_s = now_s + WRITABLE_CHECK_S
            except (KafkaException, MoldauError) as error:
                logger.warning("cannot lead yet: %s", self._explained(error))
                self._retry_at_s = time.monotonic() + self._backoff.failed()

    def _become_leader(self) -> SchemasWriter:
        """Fence the previous leader, read the topic to its end, and publish this registry's address."""
        writer = SchemasWriter(self._connection, self._topic.name, f"{self.group}-{self._topic.name}")
        self._topic.read_to_end(READ_S)
        last = writer.write([leader_record(self._topic.view.state, self.address, self._cluster_id)])
        if not self._topic.wait_until(last + 1, self._connection.timeout_s):
            raise NotWritten("the topic cannot be read")
        self._writer = writer
        logger.info("leading the registries of group %s", self.group)
        return writer

    def _not_stored(self, error: BaseException) -> RegistryError:
        return errors.store_error(f"Writing to the schemas topic failed: {self._explained(error)}")

    def _explained(self, error: BaseException) -> str:
        """Return an error's text, with a note if a tenant limit may have caused the error."""
        return with_limit_note(self._connection, _text(error))


def _text(error: BaseException) -> str:
    inner = error.args[0] if error.args else error
    return str(inner.str()) if hasattr(inner, "str") else str(error)
