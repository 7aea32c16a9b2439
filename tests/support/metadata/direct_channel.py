"""A `ControllerChannel` to a node in memory: every request is answered by the handler of its API there."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.base.pending import Pending
from moldau.core.net.node_client import RequestFailure, RequestOutcome
from moldau.core.protocol import codec
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.schema import schema_of
from moldau.core.server.dispatch.context import RequestContext


class DirectChannel:
    """Requests and answers go through the codec, as over the network. `failure` is what all hear instead."""

    def __init__(self, to: RequestContext, sync: Callable[[], None]) -> None:
        self._to = to
        self._sync = sync
        self.failure: RequestFailure | None = None
        self.asked: list[Any] = []

    def ask(self, request: Any, then: Callable[[RequestOutcome], None], timeout_ms: int) -> None:
        self.asked.append(request)
        if self.failure is not None:
            then(self.failure)
            return
        api = APIS[schema_of(type(request)).key]
        version = api.max_version
        table = self._to.services.controller_table
        assert table is not None
        data = codec.encoder(api.request, version)(request)
        asked = codec.decoder(api.request, version)(data, 0, len(data))[0]
        answer = table.handler(api.key)(self._to, asked, version)

        def heard(response: Any) -> None:
            encoded = codec.encoder(api.response, version)(response)
            then(codec.decoder(api.response, version)(encoded, 0, len(encoded))[0])

        if isinstance(answer, Pending):
            answer.then(heard)
            self._sync()
        else:
            heard(answer)
