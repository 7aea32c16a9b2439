"""What is registered is what is served and advertised."""

from __future__ import annotations

import pytest

from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.decoder_generator import Decoder
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest
from moldau.core.protocol.messages.produce import ProduceResponse
from moldau.core.protocol.schema import schema_of
from moldau.core.server.dispatch.api_registry import PRODUCE, DispatchTable, decodes_with, handles


def test_every_api_of_this_release_has_its_handler() -> None:
    assert set(DispatchTable().apis) == {key for key, api in APIS.items() if ListenerKind.BROKER in api.listeners}


def test_controllers_serve_other_apis_than_brokers() -> None:
    assert set(DispatchTable(ListenerKind.CONTROLLER).apis) <= {
        key for key, api in APIS.items() if ListenerKind.CONTROLLER in api.listeners
    }


def test_every_served_version_resolves_and_no_other_does() -> None:
    table = DispatchTable()
    for key, api in table.apis.items():
        for version in range(api.min_version, api.max_version + 1):
            endpoint = table.resolve(key, version)
            assert endpoint is not None
            assert table.ready[key << 16 | version] is endpoint
        assert table.resolve(key, api.min_version - 1) is None
        assert table.resolve(key, api.max_version + 1) is None
    assert table.resolve(999, 0) is None


def test_a_second_handler_of_an_api_is_a_bug() -> None:
    DispatchTable()
    with pytest.raises(ValueError, match="two handlers"):
        handles(HeartbeatRequest)(lambda _ctx, _request, _version: None)


def test_only_api_versions_answers_with_the_oldest_header() -> None:
    table = DispatchTable()
    newest = [table.resolve(key, api.max_version) for key, api in table.apis.items()]
    odd = [each.api.key for each in newest if each and each.request_flexible and not each.response_flexible]
    assert odd == [18]


def test_a_handler_can_be_exchanged_for_one_table_alone() -> None:
    table = DispatchTable()
    other = DispatchTable()
    heartbeat = schema_of(HeartbeatRequest).key
    seen = table.resolve(heartbeat, 0)
    assert seen is not None
    own = table.handler(heartbeat)

    def instead(_ctx: object, _request: object, _version: int) -> None:
        return None

    table.set_handler(heartbeat, instead)
    assert table.unwrapped_handler(heartbeat) is own
    later = table.resolve(heartbeat, 1)
    elsewhere = other.resolve(heartbeat, 1)
    assert later is not None
    assert elsewhere is not None
    assert (seen.handle, later.handle, elsewhere.handle) == (instead, instead, own)
    table.set_handler(heartbeat, own)
    assert (seen.handle, later.handle) == (own, own)


def test_a_handler_can_have_its_own_decoder() -> None:
    """What is put in its place gets whole requests, and so does one that is timed: its answer is to be encoded."""

    def decoder(_cls: type[object], version: int) -> Decoder:
        return lambda _buffer, _start, end: (version, end)

    @decodes_with(decoder)
    def own(_ctx: object, request: object, _version: int) -> object:
        return request

    table = DispatchTable()
    key = schema_of(HeartbeatRequest).key
    endpoint = table.resolve(key, 4)
    usual = table.handler(key)
    assert endpoint is not None
    usual_decode = endpoint.decode
    table.set_handler(key, own)
    assert endpoint.decode(memoryview(b""), 0, 9) == (4, 9)
    assert endpoint.timed().decode is usual_decode
    table.set_handler(key, usual)
    assert endpoint.decode is usual_decode


def test_throttle_time_is_set_in_encoded_responses_too() -> None:
    endpoint = DispatchTable().resolve(PRODUCE, 9)
    assert endpoint is not None
    assert endpoint.encode is not None
    answer = ProduceResponse()
    for form in (answer, endpoint.encode(answer)):
        assert endpoint.has_throttle_time(form)
        assert endpoint.throttled(form, 70) == ProduceResponse(throttle_time_ms=70)
    assert answer.throttle_time_ms == 0, "it may be somebody else's as well"
    assert not endpoint.has_throttle_time(None)
