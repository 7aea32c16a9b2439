"""Requests that the broker reads in a way of their own, and answers in a shorter one, for tests without frames."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol import codec, fetch_fast_path, produce_fast_path
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.produce import ProduceRequest

DECODERS = {ProduceRequest: produce_fast_path.decoder, FetchRequest: fetch_fast_path.decoder}


def as_read(request: Any, version: int) -> Any:
    """The request as its handler gets it."""
    decoder = DECODERS.get(type(request))
    if decoder is None:
        return request
    body = codec.encoder(type(request), version)(request)
    return decoder(type(request), version)(body, 0, len(body))[0]
