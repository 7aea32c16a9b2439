"""Fetch sessions (KIP-227): what an answer leaves out, and what ends a session."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic
from tests.conformance.asking import Ask, Topic, part, scenario
from tests.conformance.scenarios.trimming import trim


class Session:
    """One session of a scenario: its id, and the epoch that comes next."""

    def __init__(self, ask: Ask, version: int = 12) -> None:
        self.ask = ask
        self.version = version
        self.id = 0
        self.epoch = 0

    def fetch(self, *topics: FetchTopic, forget: tuple[ForgottenTopic, ...] = (), **more: Any) -> Any:
        """The next request of the session; a new one at first."""
        request = FetchRequest(
            topics=list(topics),
            forgotten_topics_data=list(forget),
            session_id=more.pop("id", self.id),
            session_epoch=more.pop("epoch", self.epoch),
            **{"max_wait_ms": 0, "min_bytes": 0, **more},
        )
        answer = self.ask.call(request, FetchResponse, more.get("version", self.version))
        if answer is not None and not answer.error_code:
            self.id = answer.session_id
            self.epoch = self.epoch + 1
        return answer


def of(topic: Topic, *parts: FetchPartition) -> FetchTopic:
    return FetchTopic(topic.name, topic.id, list(parts) or [part()])


def without(topic: Topic, *indexes: int) -> ForgottenTopic:
    return ForgottenTopic(topic.name, topic.id, list(indexes))


@scenario
def session_begins(ask: Ask) -> None:
    """Id 0 and epoch 0 begin a session: a full answer with its id."""
    topic = ask.topic(2)
    ask.fill(topic, 2)
    for version in (7, 12, 13, 18):
        Session(ask, version).fetch(of(topic, part(0), part(1)))


@scenario
def session_leaves_out_what_is_the_same(ask: Ask) -> None:
    """Later answers have only the partitions with news."""
    topic = ask.topic(2)
    session = Session(ask)
    session.fetch(of(topic, part(0), part(1)))
    session.fetch()
    ask.fill(topic, 2, partition=1)
    session.fetch()
    session.fetch(of(topic, part(1, 2)))
    session.fetch()


@scenario
def session_repeats_unread_records(ask: Ask) -> None:
    """Records come again until the reader moves its place."""
    topic = ask.topic()
    ask.fill(topic, 2)
    session = Session(ask)
    session.fetch(of(topic))
    session.fetch()
    session.fetch(of(topic, part(0, 2)))


@scenario
def session_adds_a_partition(ask: Ask) -> None:
    """A partition that is named later belongs to the session from then on."""
    topic = ask.topic(2)
    session = Session(ask)
    session.fetch(of(topic, part(0)))
    session.fetch(of(topic, part(1)))
    ask.fill(topic, 1)
    ask.fill(topic, 1, partition=1)
    session.fetch()


@scenario
def session_forgets_a_partition(ask: Ask) -> None:
    """A forgotten partition is not answered any more."""
    topic = ask.topic(2)
    session = Session(ask)
    session.fetch(of(topic, part(0), part(1)))
    ask.fill(topic, 1)
    ask.fill(topic, 1, partition=1)
    session.fetch(forget=(without(topic, 1),))
    session.fetch(forget=(without(topic, 5),))


@scenario
def session_that_is_emptied_ends(ask: Ask) -> None:
    """A session without partitions is over: id 0, and the old id unknown."""
    topic = ask.topic()
    session = Session(ask)
    session.fetch(of(topic))
    old = session.id
    session.fetch(forget=(without(topic, 0),))
    session.fetch(id=old, epoch=2)


@scenario
def session_begins_empty(ask: Ask) -> None:
    """A session may begin without partitions."""
    session = Session(ask)
    session.fetch()


@scenario
def session_with_a_wrong_epoch(ask: Ask) -> None:
    """Another epoch than the next one is INVALID_FETCH_SESSION_EPOCH; the session goes on."""
    topic = ask.topic()
    session = Session(ask)
    session.fetch(of(topic))
    for epoch in (2, 7, 3):
        session.fetch(epoch=epoch)
    session.fetch(epoch=1)


@scenario
def session_that_is_unknown(ask: Ask) -> None:
    """An id that nobody was given is FETCH_SESSION_ID_NOT_FOUND."""
    topic = ask.topic()
    session = Session(ask)
    session.fetch(of(topic), id=1_234_567, epoch=1)
    session.fetch(of(topic), id=0, epoch=5)
    session.fetch(of(topic), id=-5, epoch=1)


@scenario
def session_begins_anew(ask: Ask) -> None:
    """An id with epoch 0 ends that session and begins another."""
    topic = ask.topic()
    ask.fill(topic, 1)
    session = Session(ask)
    session.fetch(of(topic))
    old = session.id
    session.fetch(of(topic), epoch=0)
    session.fetch(id=old, epoch=1)


@scenario
def session_is_closed(ask: Ask) -> None:
    """Epoch -1 ends the session; the answer is full and has no id."""
    topic = ask.topic()
    ask.fill(topic, 1)
    session = Session(ask)
    session.fetch(of(topic))
    old = session.id
    session.fetch(of(topic), epoch=-1)
    session.fetch(id=old, epoch=1)


@scenario
def session_closed_without_partitions(ask: Ask) -> None:
    """Nothing has to be asked for to end a session."""
    topic = ask.topic()
    session = Session(ask)
    session.fetch(of(topic))
    session.fetch(epoch=-1)


@scenario
def session_on_another_connection(ask: Ask) -> None:
    """A session is not bound to its connection."""
    topic = ask.topic()
    session = Session(ask)
    session.fetch(of(topic))
    ask.fill(topic, 1)
    request = FetchRequest(session_id=session.id, session_epoch=1, max_wait_ms=0, min_bytes=0)
    ask.call(request, FetchResponse, 12, wire=ask.another())


@scenario
def session_repeats_errors(ask: Ask) -> None:
    """An error comes with every answer until it is over, then the partition once more without."""
    topic = ask.topic(2)
    session = Session(ask)
    session.fetch(of(topic, part(0), part(1, 9)))
    session.fetch()
    session.fetch()
    session.fetch(of(topic, part(1, 0)))
    session.fetch()


@scenario
def session_with_unknown_places(ask: Ask) -> None:
    """Topics and partitions that do not exist are part of a session too."""
    topic = ask.topic()
    missing = Topic(ask.name("absent"))
    session = Session(ask)
    session.fetch(of(topic, part(0), part(3)), of(missing))
    session.fetch()


@scenario
def session_with_an_unknown_id(ask: Ask) -> None:
    """So are ids that nobody has."""
    topic = ask.topic()
    session = Session(ask, 13)
    session.fetch(of(topic), of(Topic("", bytes(range(16)))))
    session.fetch()


@scenario
def session_by_name_goes_on_by_id(ask: Ask) -> None:
    """A session of names cannot go on with ids, nor the other way: FETCH_SESSION_TOPIC_ID_ERROR; it survives."""
    topic = ask.topic()
    for first, then in ((12, 13), (13, 12)):
        session = Session(ask, first)
        session.fetch(of(topic))
        request = FetchRequest(session_id=session.id, session_epoch=1, max_wait_ms=0, min_bytes=0)
        ask.call(request, FetchResponse, then)
        session.fetch()


@scenario
def session_moves_what_had_records_to_the_end(ask: Ask) -> None:
    """Partitions that returned records come last in the next answer."""
    topic = ask.topic(3)
    session = Session(ask)
    session.fetch(of(topic, part(0), part(1), part(2)))
    ask.fill(topic, 1)
    session.fetch()
    for index in (1, 2):
        ask.fill(topic, 1, partition=index)
    session.fetch()
    session.fetch()


@scenario
def session_of_a_deleted_topic(ask: Ask) -> None:
    """A topic that is deleted meanwhile is unknown in every later answer."""
    topic = ask.topic()
    session = Session(ask)
    session.fetch(of(topic))
    ask.delete(topic)
    session.fetch()
    session.fetch()


@scenario
def session_by_id_of_a_deleted_topic(ask: Ask) -> None:
    """A session by topic ids remembers the name: a topic that is gone is unknown, one made anew has another id."""
    topic = ask.topic()
    session = Session(ask, 13)
    session.fetch(of(topic))
    ask.delete(topic)
    session.fetch()
    session.fetch()
    ask.topic()
    session.fetch()
    session.fetch()


@scenario
def session_sees_a_trimmed_log(ask: Ask) -> None:
    """A new log start is news."""
    topic = ask.topic()
    ask.fill(topic, 4)
    session = Session(ask)
    session.fetch(of(topic, part(0, 4)))
    session.fetch()
    trim(ask, topic, (0, 2))
    session.fetch()
    session.fetch()


@scenario
def session_in_an_old_version(ask: Ask) -> None:
    """Below version 7 there are no sessions."""
    topic = ask.topic()
    for version in (4, 6):
        ask.call(FetchRequest(topics=[of(topic)], max_wait_ms=0, min_bytes=0), FetchResponse, version)


@scenario
def session_of_two_topics(ask: Ask) -> None:
    """News of one topic do not bring the other's partitions."""
    topic = ask.topic(1, "a")
    other = ask.topic(1, "b")
    session = Session(ask, 13)
    session.fetch(of(topic), of(other))
    ask.fill(other, 1)
    session.fetch()
    ask.fill(topic, 1)
    session.fetch(of(other, part(0, 1)))


@scenario
def session_waits_for_news(ask: Ask) -> None:
    """A request without news waits for its time."""
    topic = ask.topic()
    session = Session(ask)
    session.fetch(of(topic))
    session.fetch(max_wait_ms=300, min_bytes=1)
    wire = ask.another()
    request = FetchRequest(session_id=session.id, session_epoch=2, max_wait_ms=30_000, min_bytes=1)
    sent = wire.send(request, 12)
    ask.fill(topic, 1)
    ask.note("woken", wire.receive(sent, FetchResponse, 12))
