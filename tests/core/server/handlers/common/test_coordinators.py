"""What the handlers of groups share."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.server.handlers.common.coordinators import GROUP_OPERATIONS, client_host, to_response


def respond(answer: int | ErrorCode | Pending[int | ErrorCode]) -> str | Pending[str]:
    return to_response(answer, str, lambda error: error.name)


def test_results_and_errors_both_become_responses() -> None:
    assert respond(3) == "3"
    assert respond(ErrorCode.NOT_COORDINATOR) == "NOT_COORDINATOR"


def test_a_pending_error_code_becomes_a_pending_response() -> None:
    answer: Pending[int | ErrorCode] = Pending()
    response = respond(answer)
    assert isinstance(response, Pending)
    answer.complete(ErrorCode.NOT_COORDINATOR)
    assert response.value == "NOT_COORDINATOR"


def test_client_hosts_and_group_operations_have_their_kafka_form() -> None:
    assert client_host("::1") == "/::1"
    # READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS
    assert sum(1 << code for code in (3, 6, 8, 10, 11)) == GROUP_OPERATIONS
