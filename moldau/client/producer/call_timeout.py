"""Enforces a timeout on confluent-kafka calls that ignore their timeout argument."""

from __future__ import annotations

import threading
from collections.abc import Callable

from moldau.client.errors import ResponseTimeout


def call_within(limit_s: float, what: str, call: Callable[[], object]) -> None:
    """Run `call` and pass on its exception. Raise ResponseTimeout if it takes longer than `limit_s`.

    A call that takes longer cannot be stopped. It continues in a daemon thread, and the client that it uses must not be
    used again.
    """
    failures: list[BaseException] = []

    def run() -> None:
        try:
            call()
        except BaseException as error:  # noqa: BLE001 - it is raised below
            failures.append(error)

    thread = threading.Thread(target=run, name=what, daemon=True)
    thread.start()
    thread.join(limit_s)
    if thread.is_alive():
        raise ResponseTimeout(f"{what}: no response within {limit_s:g} s")
    if failures:
        raise failures[0]
