"""Clients beyond their quotas: what is refused, what is answered empty, and who is only held back.

Each scenario has a client id of its own, and asks on a new connection each time: who is held back is not read from.
When a quota comes into force no answer says; so each scenario uses it up first.
"""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import (
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, FetchTopic
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.conformance.asking import Ask, Topic, part, scenario

MUTATIONS = "controller_mutation_rate"
READING = "consumer_byte_rate"
EXCEEDED = 89
MANY = 500  # partitions: at one a second it takes minutes until a client may make the next one


def limit(ask: Ask, key: str, rate: float) -> None:
    """Give the scenario's client a quota."""
    entry = AlterEntryData([AlterEntityData("client-id", ask.name())], [OpData(key, rate)])
    ask.quiet(AlterClientQuotasRequest([entry]), AlterClientQuotasResponse, 1)


def say(ask: Ask, request: Any, response: type[Any], version: int) -> Any:
    """Ask as the limited client; of how long it is held back only yes or no is noted."""
    answer = ask.another(ask.name()).call(request, response, version)
    held = answer.throttle_time_ms > 0
    answer.throttle_time_ms = 0
    ask.note(f"{type(request).__name__} v{version}, held back: {held}", answer)
    return answer


def create(ask: Ask, *wanted: tuple[str, int], version: int = 7, validate_only: bool = False) -> None:
    topics = [CreatableTopic(ask.name(suffix), partitions, 1) for suffix, partitions in wanted]
    answer = ask.another(ask.name()).call(
        CreateTopicsRequest(topics, 30_000, validate_only), CreateTopicsResponse, version
    )
    made = [(topic.name, topic.error_code, topic.error_message) for topic in answer.topics]
    ask.note(f"create v{version}, held back: {answer.throttle_time_ms > 0}", sorted(made))


def use_up(ask: Ask) -> None:
    """Let the client ask for many partitions, only to be validated, until it hears that these were too many."""
    limit(ask, MUTATIONS, 1)
    asked = CreateTopicsRequest([CreatableTopic(ask.name("many"), MANY, 1)], 30_000, validate_only=True)

    def refused() -> bool:
        answer = ask.another(ask.name()).call(asked, CreateTopicsResponse, 7)
        return bool(answer.topics[0].error_code == EXCEEDED)

    ask.until("its quota is used up", refused)


@scenario
def throttled_creation(ask: Ask) -> None:
    """Beyond what a client may make, topics are THROTTLING_QUOTA_EXCEEDED, and not made."""
    use_up(ask)
    create(ask, ("a", 1), ("b", 3))
    ask.note("is it there?", ask.exists(ask.name("a")))


@scenario
def throttled_validation(ask: Ask) -> None:
    """Topics that are only to be validated are refused as well."""
    use_up(ask)
    create(ask, ("a", 1), validate_only=True)


@scenario
def throttled_creation_for_old_clients(ask: Ask) -> None:
    """Before version 6 topics are made, and the client is held back."""
    use_up(ask)
    create(ask, ("a", 1), version=5)
    ask.until("it is there", lambda: ask.exists(ask.name("a")))


@scenario
def throttled_creation_of_what_cannot_be(ask: Ask) -> None:
    """What is refused for another reason does not hear of the quota."""
    use_up(ask)
    create(ask, ("a b", 1), ("b", 0))
    create(ask, ("a", 1), ("a b", 1), ("b", 0))


@scenario
def throttled_deletion(ask: Ask) -> None:
    """Topics are not deleted either, but for old clients, which are held back."""
    topic = ask.topic()
    use_up(ask)
    say(ask, DeleteTopicsRequest([DeleteTopicState(topic.name)], timeout_ms=30_000), DeleteTopicsResponse, 6)
    say(ask, DeleteTopicsRequest([DeleteTopicState(ask.name("x"))], timeout_ms=30_000), DeleteTopicsResponse, 6)
    say(ask, DeleteTopicsRequest(topic_names=[topic.name], timeout_ms=30_000), DeleteTopicsResponse, 5)
    say(ask, DeleteTopicsRequest(topic_names=[topic.name], timeout_ms=30_000), DeleteTopicsResponse, 4)


@scenario
def throttled_growth(ask: Ask) -> None:
    """No more partitions, but for old clients, which are held back; what cannot be does not hear of the quota."""
    topic = ask.topic()
    use_up(ask)

    def grow(count: int, version: int) -> None:
        wanted = CreatePartitionsTopic(topic.name, count)
        say(ask, CreatePartitionsRequest([wanted], 30_000), CreatePartitionsResponse, version)

    grow(1, 3)
    grow(2, 3)
    grow(2, 2)


@scenario
def throttled_auto_creation(ask: Ask) -> None:
    """Whoever may make no more topics makes none by asking for them."""
    use_up(ask)
    name = ask.name("b")
    say(ask, MetadataRequest([MetadataRequestTopic(name=name)]), MetadataResponse, 12)
    create(ask, ("c", 1))  # whatever the first request began is over when this is refused
    ask.note("is it there?", ask.exists(name))


def reading(topic: Topic, **session: int) -> FetchRequest:
    return FetchRequest(topics=[FetchTopic(topic.name, topic.id, [part()])], max_wait_ms=0, min_bytes=1, **session)


def read_up(ask: Ask, topic: Topic) -> None:
    """Let the client read until it is held back."""
    limit(ask, READING, 1)  # what one answer holds is too much for ten seconds
    ask.until(
        "its quota is used up",
        lambda: ask.another(ask.name()).call(reading(topic), FetchResponse, 12).throttle_time_ms > 0,
    )


@scenario
def throttled_reading(ask: Ask) -> None:
    """Beyond its rate a reader gets an empty answer at once."""
    topic = ask.topic()
    ask.fill(topic, 3, 3, 3, 3)
    read_up(ask, topic)
    say(ask, reading(topic), FetchResponse, 12)


@scenario
def throttled_beginning_of_a_session(ask: Ask) -> None:
    """A fetch session does not begin while its reader is beyond its rate."""
    topic = ask.topic()
    ask.fill(topic, 3, 3, 3, 3)
    read_up(ask, topic)
    say(ask, reading(topic, session_epoch=0), FetchResponse, 12)


@scenario
def throttled_reading_in_a_session(ask: Ask) -> None:
    """A session that exists stays, and goes on when its reader may read again."""
    topic = ask.topic()
    ask.fill(topic, 3, 3, 3, 3)
    session = ask.quiet(reading(topic, session_epoch=0), FetchResponse, 12).session_id
    read_up(ask, topic)
    held = ask.another(ask.name()).call(reading(topic, session_id=session, session_epoch=1), FetchResponse, 12)
    ask.note("held back", held.throttle_time_ms > 0)
    ask.note("the same session", held.session_id == session)
    ask.note("what it got", held.responses)
    later = FetchRequest(session_id=session, session_epoch=2, max_wait_ms=0, min_bytes=1)
    ask.note("what another client gets of it", ask.quiet(later, FetchResponse, 12).responses)
