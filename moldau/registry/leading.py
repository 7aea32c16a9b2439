"""Which of the registries writes: the member of a consumer group that holds the partition of the topic.

It takes office in this order: its transactional id fences the last leader, it reads the topic to the end, and its first
record says where it can be reached. Only then does it decide requests. The others send theirs to that address.

While a registry of Confluent's works on the topic nobody takes office, and who is in office does not write.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaException

from moldau.client.config import Connection
from moldau.core.base.errors import MoldauError
from moldau.registry import errors
from moldau.registry.deciding import Decision, term
from moldau.registry.errors import Refusal
from moldau.registry.others import ConfluentGroup
from moldau.registry.topic import SchemasTopic, View, read_to_end
from moldau.registry.writing import NotWritten, Uncertain, Writer
from moldau.worker.backoff import Backoff

logger = logging.getLogger("moldau.registry")

SESSION_MS = 10_000  # how long after a crash another registry leads
POLL_S = 0.2
OTHERS_S = 1.0  # for this long an answer about Confluent's registry holds
RETRY_S, RETRY_LONGEST_S = 0.2, 5.0
READ_S = 120.0  # for the topic, at the start of an office


class NotLeading(MoldauError):
    """Another registry writes. `address` is its URL; empty where none is known."""

    def __init__(self, address: str) -> None:
        super().__init__(f"the leader is {address or 'not known'}")
        self.address = address


class Leadership:
    """`address`: the URL by which other registries reach this one. `write` may be called by any thread."""

    def __init__(self, connection: Connection, topic: SchemasTopic, group: str, address: str) -> None:
        self.read_only = ""  # why nothing can be written now
        self.address = address
        self._connection = connection
        self._topic = topic
        self.group = group
        self._others = ConfluentGroup(connection)
        self._others_until_s = 0.0
        self._writing = threading.Lock()
        self._writer: Writer | None = None
        self._is_chosen = False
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
        """Leave the group, so that another one leads at once."""
        self._stops.set()
        if self._thread.is_alive():
            self._thread.join()
        self._others.close()

    def write(self, decide: Callable[[View], Decision]) -> Any:
        """Decide a request and write what follows from it; its answer.

        Raises NotLeading, and Refusal: also where it is not known whether the records were written.
        """
        with self._writing:
            leader = self._topic.view.state.leader
            if self._writer is not None or self._is_chosen or not leader:
                self._check_others()  # which may be why nobody leads
            writer = self._writer
            if writer is None:
                raise NotLeading("" if leader == self.address else leader)
            try:
                return self._decided(writer, decide)
            except NotWritten as error:
                self._resign(str(error))
                if not self._is_chosen:
                    raise _not_stored(error) from None
            return self._decided_anew(decide)

    def _decided_anew(self, decide: Callable[[View], Decision]) -> Any:
        """Once more, after nothing was written: a cluster forgets transactional ids that were idle for a week."""
        try:
            return self._decided(self._take_office(), decide)
        except Refusal:
            raise
        except (KafkaException, MoldauError) as error:
            self._resign(_text(error))
            raise _not_stored(error) from None

    def _decided(self, writer: Writer, decide: Callable[[View], Decision]) -> Any:
        """Raises NotWritten, Refusal."""
        decision = decide(self._topic.view)
        if decision.records:
            self._store(writer, decision)
        return decision.answer

    def _store(self, writer: Writer, decision: Decision) -> None:
        records = decision.records
        if any(each.value is None for each in records):
            # The largest id may go with them, and is not to be given away again.
            records = [*records, term(self._topic.view.state, self.address)]
        try:
            last = writer.write(records)
        except Uncertain as error:
            self._resign(str(error))
            raise errors.timed_out(f"It is not known whether it was stored; ask again: {error}") from None
        if not self._topic.wait_until(last + 1, self._connection.timeout_s):
            # Nothing may be decided against a state that lacks it.
            self._resign("what was written cannot be read")
            raise errors.timed_out("It was stored, and cannot be read yet; ask again")

    def _resign(self, why: str) -> None:
        logger.warning("no longer leading: %s", why)
        self._writer = None

    def _check_others(self) -> None:
        """Raises Refusal while a registry of Confluent's may write too."""
        now_s = time.monotonic()
        if now_s >= self._others_until_s:
            try:
                at_work = self._others.is_at_work()
            except MoldauError as error:
                raise errors.not_stored(f"Nothing can be written now: {error}") from None
            self._others_until_s = now_s + OTHERS_S
            self._set_read_only(
                f"a registry of Confluent's works on topic {self._topic.name} (group {self._others.name})"
                if at_work
                else ""
            )
        if self.read_only:
            raise errors.not_permitted(f"This registry is read-only: {self.read_only}")

    def _set_read_only(self, why: str) -> None:
        if why and not self.read_only:
            logger.warning("read-only: %s", why)
        if self.read_only and not why:
            logger.warning("no longer read-only")
            if self._writer is not None:
                self._resign("the topic has to be read to its end first")
        self.read_only = why

    # The group, on a thread of its own

    def _run(self) -> None:
        while not self._stops.is_set():
            consumer: Consumer | None = None
            try:
                consumer = self._join()
                while not self._stops.is_set():
                    consumer.poll(POLL_S)
                    self._look()
            except (KafkaException, MoldauError) as error:
                logger.warning("the group %s cannot be joined: %s", self.group, _text(error))
                self._stops.wait(self._backoff.failed())
            except Exception:
                logger.exception("the group %s is joined again", self.group)
                self._stops.wait(self._backoff.failed())
            finally:
                self._lost()
                if consumer is not None:
                    consumer.close()

    def _join(self) -> Consumer:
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
                consumer.pause(partitions)  # the records are read elsewhere
            self._is_chosen = bool(partitions)

        consumer.subscribe(
            [self._topic.name], on_assign=assigned, on_revoke=lambda *_: self._lost(), on_lost=lambda *_: self._lost()
        )
        return consumer

    def _lost(self) -> None:
        self._is_chosen = False
        if self._writer is not None:
            with self._writing:
                self._resign("it ends" if self._stops.is_set() else "the group gave the topic to another registry")

    def _look(self) -> None:
        """Take office if it is this one's turn."""
        now_s = time.monotonic()
        if self._writer is not None or not self._is_chosen or now_s < self._retry_at_s:
            return
        with self._writing:
            if self._writer is not None:  # a request was faster
                return
            try:
                self._check_others()
                self._take_office()
                self._backoff.succeeded()
            except Refusal:
                self._retry_at_s = now_s + OTHERS_S  # `read_only` says why
            except (KafkaException, MoldauError) as error:
                logger.warning("cannot lead yet: %s", _text(error))
                self._retry_at_s = time.monotonic() + self._backoff.failed()

    def _take_office(self) -> Writer:
        writer = Writer(self._connection, self._topic.name, f"{self.group}-{self._topic.name}")
        read_to_end(self._topic, READ_S)
        last = writer.write([term(self._topic.view.state, self.address)])
        if not self._topic.wait_until(last + 1, self._connection.timeout_s):
            raise NotWritten("the topic cannot be read")
        self._writer = writer
        logger.info("leading the registries of group %s", self.group)
        return writer


def _not_stored(error: BaseException) -> Refusal:
    return errors.not_stored(f"The schema topic did not take it: {_text(error)}")


def _text(error: BaseException) -> str:
    inner = error.args[0] if error.args else error
    return str(inner.str()) if hasattr(inner, "str") else str(error)
