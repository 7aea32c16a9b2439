"""Metadata: brokers, topics by name and by id, topics made by asking."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.conformance.asking import CLOSED, Ask, scenario
from tests.support.wire.connection import Closed, frame

ANY_ID = bytes(range(16))


def ask_for(ask: Ask, *names: str | None, version: int = 12, create: bool = False, **more: Any) -> Any:
    topics = [MetadataRequestTopic(name=name) for name in names]
    request = MetadataRequest(topics, allow_auto_topic_creation=create or version < 4, **more)
    return ask.call(request, MetadataResponse, version)


def ids(ask: Ask, *ids: bytes, name: str | None = None, version: int = 12) -> Any:
    topics = [MetadataRequestTopic(each, name) for each in ids]
    return ask.call(MetadataRequest(topics, allow_auto_topic_creation=False), MetadataResponse, version)


@scenario
def metadata_of_the_cluster(ask: Ask) -> None:
    """No topics asked for: the brokers, the cluster and its controller."""
    for version in range(1, 14):
        ask_for(ask, version=version)


@scenario
def metadata_of_a_topic(ask: Ask) -> None:
    """A topic with its partitions, leaders and replicas."""
    topic = ask.topic(3)
    for version in range(14):
        ask_for(ask, topic.name, version=version)


@scenario
def metadata_of_all_topics(ask: Ask) -> None:
    """Null asks for all topics, as the empty list does in version 0."""
    topic = ask.topic(2)
    for version, asked in ((0, []), (1, None), (12, None)):
        request = MetadataRequest(asked, allow_auto_topic_creation=version < 4)
        answer = ask.quiet(request, MetadataResponse, version)
        answer.topics = [each for each in answer.topics if each.name == topic.name]
        ask.note(f"own topics v{version}", answer)


@scenario
def metadata_of_an_unknown_topic(ask: Ask) -> None:
    """An unknown name is answered 3 and is not made where the request forbids it."""
    for version in (4, 9, 12, 13):
        ask_for(ask, ask.name("absent"), version=version)


@scenario
def metadata_of_bad_names(ask: Ask) -> None:
    """Names that no topic can have are INVALID_TOPIC_EXCEPTION."""
    for name in ("", ".", "..", "a b", "x" * 250, "ü"):
        ask_for(ask, name)
        ask_for(ask, name, create=True)


@scenario
def metadata_of_the_longest_name(ask: Ask) -> None:
    """249 characters are a good name."""
    ask_for(ask, ask.name("x" * (249 - len(ask.name()) - 1)))


@scenario
def metadata_of_an_id(ask: Ask) -> None:
    """From version 12 on a topic is found by its id."""
    topic = ask.topic()
    ids(ask, topic.id)
    ids(ask, topic.id, version=13)


@scenario
def metadata_of_an_unknown_id(ask: Ask) -> None:
    """An unknown id is UNKNOWN_TOPIC_ID with the id and a null name."""
    ids(ask, ANY_ID)


@scenario
def metadata_id_in_old_version(ask: Ask) -> None:
    """Asking by id in versions 10 and 11 is refused."""
    topic = ask.topic()
    ids(ask, topic.id, name=topic.name, version=10)
    ids(ask, topic.id, name=topic.name, version=11)


@scenario
def metadata_null_name(ask: Ask) -> None:
    """Neither a name nor an id is refused."""
    ids(ask, bytes(16))
    ids(ask, bytes(16), version=10)


@scenario
def metadata_id_beats_name(ask: Ask) -> None:
    """With an id and a name the id counts."""
    topic = ask.topic(1, "a")
    other = ask.topic(1, "b")
    ids(ask, topic.id, name=other.name)
    ids(ask, ANY_ID, name=other.name)


@scenario
def metadata_id_beside_names(ask: Ask) -> None:
    """One topic asked for by id drops those asked for by name only."""
    topic = ask.topic(1, "a")
    other = ask.topic(1, "b")
    asked = [MetadataRequestTopic(topic.id), MetadataRequestTopic(name=other.name)]
    ask.call(MetadataRequest(asked, allow_auto_topic_creation=False), MetadataResponse, 12)


@scenario
def metadata_of_duplicates(ask: Ask) -> None:
    """A topic asked for twice is answered once."""
    topic = ask.topic()
    ask_for(ask, topic.name, topic.name)
    ask_for(ask, ask.name("absent"), ask.name("absent"))
    ids(ask, topic.id, topic.id)


@scenario
def metadata_of_several(ask: Ask) -> None:
    """Good and bad names beside each other are answered each."""
    topic = ask.topic(1, "a")
    other = ask.topic(2, "b")
    ask_for(ask, other.name, ask.name("absent"), topic.name, "a b")


@scenario
def metadata_operations_of_topics(ask: Ask) -> None:
    """Authorized operations come where they are asked for, and for unknown topics as well."""
    topic = ask.topic()
    for version in (8, 10, 12):
        ask_for(ask, topic.name, ask.name("absent"), version=version, include_topic_authorized_operations=True)


@scenario
def metadata_operations_of_the_cluster(ask: Ask) -> None:
    """The cluster's authorized operations come in versions 8 to 10."""
    for version in (8, 9, 10):
        ask_for(ask, version=version, include_cluster_authorized_operations=True)


@scenario
def metadata_internal_topic(ask: Ask) -> None:
    """The offsets topic is marked as internal."""
    ask_for(ask, "__consumer_offsets")


@scenario
def metadata_makes_a_topic(ask: Ask) -> None:
    """An unknown topic is made with the broker's defaults where the request allows it."""
    name = ask.name("new")
    ask_for(ask, name, create=True)
    ask.until("the topic is there", lambda: ask.exists(name))
    ask.served(name)
    ask_for(ask, name)


@scenario
def metadata_makes_a_topic_in_old_versions(ask: Ask) -> None:
    """Below version 4 there is no word about it: unknown topics are made."""
    name = ask.name("new")
    ask.quiet(MetadataRequest([MetadataRequestTopic(name=name)]), MetadataResponse, 1)
    ask.until("the topic is there", lambda: ask.exists(name))
    ask.served(name)
    ask_for(ask, name, version=3)


@scenario
def metadata_makes_no_colliding_topic(ask: Ask) -> None:
    """A name that differs from another's by dot and underscore only is never made."""
    ask.topic(1, "a_b")
    ask_for(ask, ask.name("a.b"), create=True)
    ask_for(ask, ask.name("a.b"), create=True)
    ask.note("made", ask.exists(ask.name("a.b")))


@scenario
def metadata_makes_no_cluster_metadata(ask: Ask) -> None:
    """The metadata log is no topic, and is not made."""
    ask_for(ask, "__cluster_metadata")
    ask_for(ask, "__cluster_metadata", create=True)


@scenario
def metadata_null_topics_in_version_0(ask: Ask) -> None:
    """A null list in version 0 closes the connection."""
    good = frame(MetadataRequest([]), 0, 1)
    ask.frame("null list", good[:-4] + b"\xff\xff\xff\xff")


@scenario
def metadata_of_a_deleted_topic(ask: Ask) -> None:
    """Metadata of a deleted topic is unknown by name and by id."""
    topic = ask.topic()
    ask.delete(topic)
    ask_for(ask, topic.name)
    ids(ask, topic.id)


@scenario
def metadata_of_a_recreated_topic(ask: Ask) -> None:
    """A topic made again has a new id, and the old id stays unknown."""
    old = ask.topic()
    ask.delete(old)
    new = ask.topic(2)
    ask_for(ask, new.name)
    ids(ask, old.id, new.id)


@scenario
def metadata_of_many_partitions(ask: Ask) -> None:
    """Every partition of a larger topic is described."""
    topic = ask.topic(60)
    ask_for(ask, topic.name)


@scenario
def metadata_trailing_bytes(ask: Ask) -> None:
    """Bytes behind a request are ignored."""
    request = MetadataRequest([], allow_auto_topic_creation=False)
    wire = ask.another()
    wire.send_frame(frame(request, 12, 5) + b"more")
    answer: Any
    try:
        answer = wire.receive(5, MetadataResponse, 12)
    except Closed:
        answer = CLOSED
    ask.note("answer", answer)
