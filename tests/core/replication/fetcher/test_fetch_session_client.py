"""What a follower asks for, against the real sessions of a leader."""

from __future__ import annotations

from collections.abc import Callable

from hypothesis import example, given
from hypothesis import strategies as st

from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse
from moldau.core.replication.fetch_sessions import FetchSession, FetchSessionCache
from moldau.core.replication.fetcher.fetch_session_client import FetchSessionClient, Key

ORDERS = b"o" * 16
PAYMENTS = b"p" * 16


def part(key: Key) -> FetchPartition:
    return FetchPartition(key[1], fetch_offset=5)


def named(asked: FetchSessionClient) -> tuple[int, int, list[Key], list[Key]]:
    """The next request: session id, epoch, partitions, forgotten ones."""
    request = FetchRequest()
    asked.fill_request(request, part)
    wanted = [(topic.topic_id, each.partition) for topic in request.topics for each in topic.partitions]
    gone = [(topic.topic_id, index) for topic in request.forgotten_topics_data for index in topic.partitions]
    return request.session_id, request.session_epoch, wanted, gone


def test_an_incremental_request_names_only_changed_partitions() -> None:
    asked = FetchSessionClient()
    asked.want((ORDERS, 0))
    asked.want((PAYMENTS, 3))
    assert named(asked) == (0, 0, [(ORDERS, 0), (PAYMENTS, 3)], [])
    asked.answered(FetchResponse(session_id=77))
    assert named(asked) == (77, 1, [], [])
    asked.answered(FetchResponse(session_id=77))
    asked.want((ORDERS, 0))
    asked.forget((PAYMENTS, 3))
    assert named(asked) == (77, 2, [(ORDERS, 0)], [(PAYMENTS, 3)])
    assert asked


def test_after_a_failure_everything_is_named_again_and_the_old_session_ends() -> None:
    asked = FetchSessionClient()
    asked.want((ORDERS, 0))
    named(asked)
    asked.answered(FetchResponse(session_id=77))
    asked.want((ORDERS, 1))
    named(asked)
    asked.reset()
    assert named(asked) == (77, 0, [(ORDERS, 0), (ORDERS, 1)], [])


def test_a_leader_without_room_for_a_session_is_told_everything_each_time() -> None:
    asked = FetchSessionClient()
    asked.want((ORDERS, 0))
    for _ in range(3):
        assert named(asked) == (0, 0, [(ORDERS, 0)], [])
        asked.answered(FetchResponse(session_id=0))


KEYS = [(ORDERS, 0), (ORDERS, 1), (PAYMENTS, 0)]


@example([("want", KEYS[0]), *((action, KEYS[1]) for action in ("want", "ask", "forget", "want", "forget"))])
@given(st.lists(st.tuples(st.sampled_from(["want", "forget", "ask", "fail"]), st.sampled_from(KEYS)), max_size=40))
def test_the_session_on_the_leader_equals_the_wanted_partitions(steps: list[tuple[str, Key]]) -> None:
    numbers = iter(range(1, 1000))
    sessions = FetchSessionCache(100, 1 << 20, lambda size: next(numbers).to_bytes(size, "big"))
    asked = FetchSessionClient()
    wanted = set[Key]()
    actions: dict[str, Callable[[Key], object]] = {"want": asked.want, "forget": asked.forget}
    for action, key in [*steps, ("ask", KEYS[0])]:
        if action in actions:
            actions[action](key)
            (wanted.add if action == "want" else wanted.discard)(key)
        elif action == "fail":
            asked.reset()
        elif wanted:
            request = FetchRequest()
            asked.fill_request(request, part)
            session = serve(sessions, request)
            asked.answered(FetchResponse(session_id=session.id))
            assert set(session.partitions) == wanted
            assert bool(asked) == bool(wanted)


def serve(sessions: FetchSessionCache, request: FetchRequest) -> FetchSession:
    """What a leader remembers after `request`."""
    if request.session_epoch == 0:
        sessions.remove(request.session_id)
        places = [("", topic.topic_id, each) for topic in request.topics for each in topic.partitions]
        made = sessions.create(places, 0, by_id=True)
        assert made is not None
        return made
    session = sessions.resume(request.session_id, request.session_epoch, by_id=True)
    assert isinstance(session, FetchSession)
    assert sessions.update(session, request.topics, request.forgotten_topics_data, 0)
    session.epoch += 1
    return session
