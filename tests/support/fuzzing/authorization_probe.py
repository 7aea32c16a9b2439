"""Asks a broker all that the declarations allow, as somebody with few rights, and looks for names in the answers.

Requests are made for every API and version that is served: whoever adds an API is asked too. A name that stands in an
answer must have stood in its request.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from random import Random
from typing import Any, NamedTuple

from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.api_spec import ApiSpec
from moldau.core.protocol.schema import FieldSpec
from tests.support.wire.connection import Closed, Wire, frame
from tests.support.wire.message_values import Values


class Leak(NamedTuple):
    """A name that got out."""

    api: str
    version: int
    name: str
    request: Any


class AuthorizationProbe(Values):
    """Requests that make sense to a broker: its own names and ids, numbers that mean something, and no long waits.

    `names`: what is tried where a text stands. `ids`: what is tried where an id stands.
    """

    def __init__(self, version: int, random: Random, names: list[str], ids: list[bytes]) -> None:
        super().__init__(version, random)
        self.names = names
        self.ids = ids

    def present(self, field: FieldSpec) -> Any:
        if field.type == "uuid":
            return self.random.choice(self.ids)
        return super().present(field)

    def length(self, usual: int) -> int:
        return self.random.randint(0, min(usual, 3))

    def number(self, field: FieldSpec) -> int:
        if field.name == "acks":
            return -1
        if any(word in field.name for word in ("timeout", "wait", "lifetime", "renew", "expiry", "interval")):
            return self.random.choice((1, 5))
        low = -128 if field.type == "int8" else -1000
        return max(low if field.type.startswith("int") else 0, self.random.choice((-2, -1, 0, 1, 1, 2, 3, 4, 8, 100)))

    def text(self, field: FieldSpec) -> str:
        return self.random.choice(self.names)


class Asked:
    """One look at all APIs. `names`, `ids`: see `AuthorizationProbe`; `hidden`: what must not be told."""

    def __init__(self, place: tuple[str, int], source: str, names: list[str], ids: list[bytes]) -> None:
        self._place = place
        self._source = source
        self._names = names
        self._ids = ids
        self._wire: Wire | None = None
        self.answers = 0
        self.closed = 0

    def leaks(self, apis: Iterable[ApiSpec], hidden: list[str], rounds: int, random: Random) -> Iterator[Leak]:
        """Ask each version of each API so many times."""
        marks = [(name, name.encode()) for name in hidden]
        for api in apis:
            for version in range(api.min_version, api.max_version + 1):
                for _ in range(rounds):
                    request = AuthorizationProbe(version, random, self._names, self._ids).struct(api.request)
                    asked = frame(request, version, 7, "curious")
                    answer = self._answer(asked)
                    for name, mark in marks:
                        if mark in answer and mark not in asked:
                            yield Leak(api.name, version, name, request)
        self.close()

    def _answer(self, asked: bytes) -> bytes:
        """Whatever comes back; nothing where the broker hangs up."""
        if self._wire is None:
            self._wire = Wire(*self._place, source=self._source)
        try:
            self._wire.send_frame(asked)
            answer = self._wire.receive_frame()
        except Closed:
            self.close()
            self.closed += 1
            return b""
        assert struct.unpack_from(">i", answer)[0] == 7
        self.answers += 1
        return answer

    def close(self) -> None:
        if self._wire is not None:
            self._wire.close()
            self._wire = None


def served(wire: Wire) -> list[ApiSpec]:
    """The APIs that a broker says it serves."""
    from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse

    answer = wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)
    return [APIS[each.api_key] for each in answer.api_keys]
