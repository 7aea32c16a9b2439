"""The route `/readyz` needs no login, and changes only at the start and the stop of a process."""

from __future__ import annotations

from unittest.mock import Mock

from moldau.worker.access import guarded
from moldau.worker.readiness import readiness_route
from moldau.worker.rest import RestRequest


def test_a_process_is_ready_from_its_first_load_until_it_stops() -> None:
    why_not_loaded = Mock(side_effect=["it is loading", "", "it is rebalancing"])
    is_stopping = Mock(side_effect=[False, False, False, True])
    log_in = Mock(side_effect=AssertionError("a probe has no login"))
    (route,) = guarded([readiness_route(why_not_loaded, is_stopping)], log_in)
    responses = [route.handler(RestRequest({}, {}, b"")) for _ in range(4)]
    assert [(response.status, response.body) for response in responses] == [
        (503, {"ready": False, "reasons": ["it is loading"]}),
        (200, {"ready": True, "reasons": []}),
        (200, {"ready": True, "reasons": []}),
        (503, {"ready": False, "reasons": ["it is stopping"]}),
    ]
