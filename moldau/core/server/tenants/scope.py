"""Translates names and error texts for one request of a tenant.

For example, the tenant `red` sees the stored topic `red.orders` as `orders`.
"""

from __future__ import annotations

import os
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.tenants.error_texts import ErrorTexts
from moldau.core.server.tenants.topic_names import own_topic, stored_topic
from moldau.core.server.tenants.view import TenantView

STRING_BYTES_MAX = 32767  # the longest string in the protocol and in the coordinators' records
# A name of up to this many characters needs no length check. It fits into STRING_BYTES_MAX even at four bytes per
# character.
ALWAYS_FITS = 8000

_MASK = int.from_bytes(os.urandom(16))


def fitting(stored: str) -> str:
    """Return a prefixed name unchanged, or raise KafkaError if it is too long for the protocol."""
    if len(stored) > ALWAYS_FITS and len(stored.encode(errors="replace")) > STRING_BYTES_MAX:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"A name is longer than {STRING_BYTES_MAX} bytes, including the tenant's prefix."
        )
    return stored


class TenantScope:
    """Maps names between a tenant's view and the stored form during one request.

    `tenant` is the tenant's state when the request arrived. Even if the tenant changes meanwhile, the response uses the
    names that the client sent.
    """

    __slots__ = ("_masked", "_texts", "ctx", "request", "tenant", "version", "view")

    def __init__(self, ctx: RequestContext, view: TenantView, request: Any, version: int) -> None:
        self.ctx = ctx
        self.view = view
        self.tenant = view.tenant
        self.request = request  # as the client sent it
        self.version = version
        self._masked: dict[bytes, bytes] | None = None
        self._texts: ErrorTexts | None = None

    def stored_topic(self, name: str) -> str:
        """Return the stored name of a tenant's topic. Raise KafkaError if it is too long."""
        return fitting(stored_topic(self.tenant, name))

    def own_topic(self, stored: str) -> str | None:
        """Return the tenant's name for a stored topic, or None if the tenant cannot see it."""
        return own_topic(self.tenant, stored)

    def is_foreign(self, topic_id: bytes) -> bool:
        """Return whether the id belongs to an existing topic that the tenant cannot see."""
        topic = self.ctx.image.topics_by_id.get(topic_id)
        return topic is not None and self.tenant.own_topic(topic.name) is None

    def stored_topic_id(self, topic_id: bytes) -> bytes:
        """Return the topic id to pass to the handler.

        If the tenant may not see the topic, the id is altered, so that the handler treats it as unknown.
        """
        if not self.is_foreign(topic_id):
            return topic_id
        masked = (int.from_bytes(topic_id) ^ _MASK).to_bytes(16)
        if self._masked is None:
            self._masked = {}
        self._masked[masked] = topic_id
        return masked

    def own_topic_id(self, topic_id: bytes) -> bytes | None:
        """Return the topic id to put into a response, or None if the tenant may not see it.

        An id that `stored_topic_id` has altered is changed back.
        """
        if self._masked is not None and topic_id in self._masked:
            return self._masked[topic_id]
        return None if self.is_foreign(topic_id) else topic_id

    def own_text(self, text: str) -> str:
        """Return an error message with the tenant's own names in place of the stored names."""
        if self._texts is None:
            self._texts = ErrorTexts(self.tenant, self.ctx.image, self.request)
        return self._texts.own(text)
