"""When a silent connection counts as dead."""

import socket
from unittest.mock import Mock

import pytest

from moldau.worker.liveness import tcp
from moldau.worker.liveness.silence_watch import SessionState, SilenceJudge

WORKING, LOST, UNKNOWN = SessionState


@pytest.mark.parametrize(
    ("silences_s", "answers", "dead_at_s"),
    [
        (range(15), [], None),
        (range(99), [LOST, LOST], 16),
        ([15, 0, 15], [LOST, LOST], None),
        (range(99), [LOST, WORKING, LOST, LOST], 32),
        (range(901), [WORKING] * 60, None),
        (range(901), [UNKNOWN] * 40, 600),
        (range(901), [WORKING] * 59 + [UNKNOWN], None),
    ],
)
def test_a_connection_is_ended_only_if_the_server_does_not_work_for_it(silences_s, answers, dead_at_s):
    session = Mock(ask_server=Mock(side_effect=answers))
    assert next(filter(SilenceJudge(session).is_dead, silences_s), None) == dead_at_s
    assert session.ask_server.call_count == len(answers)


def test_keepalive_starts_after_seconds():
    with socket.socket() as connection:
        tcp.keep_alive(connection)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == tcp.KEEPALIVE_IDLE_S
