"""A controller introduces itself as often as the metadata lacks it."""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.controller_registration import (
    ControllerRegistrationRequest,
    ControllerRegistrationResponse,
)
from moldau.core.protocol.stored.metadata import RegisterControllerRecord
from moldau.core.server.cluster.controller_registration import ControllerRegistrationManager
from tests.support.metadata.fake_links import FakeLinks

ME = ControllerRegistrationRequest(3, b"this process 000")
EMPTY = MetadataImage()


def saying(incarnation_id: bytes) -> MetadataImage:
    record = RegisterControllerRecord(controller_id=3, incarnation_id=incarnation_id)
    return MetadataImage(kept={("controller", 3): record})


class Channel(FakeLinks):
    """A `ControllerChannel` whose requests wait for the test's answer."""

    def ask(self, request: object, then: Callable[[object], None], timeout_ms: int) -> None:
        self.send(None, request, then, timeout_ms)  # type: ignore[arg-type]


def introduction(*, alone: bool = False) -> tuple[ControllerRegistrationManager, Channel, list[Callable[[], None]]]:
    channel = Channel()
    waiting = list[Callable[[], None]]()
    return (
        ControllerRegistrationManager(ME, channel, lambda _ms, call: waiting.append(call), lambda: alone),
        channel,
        waiting,
    )


def test_registration_is_repeated_until_the_metadata_has_this_incarnation() -> None:
    one, channel, waiting = introduction()
    one.image_changed(saying(b"an earlier start"), EMPTY)
    one.image_changed(EMPTY, EMPTY)
    assert [sent.request for sent in channel.sent] == [ME]
    channel.answer(RequestFailure.TIMED_OUT)
    waiting.pop()()
    channel.answer(ControllerRegistrationResponse())
    one.image_changed(saying(ME.incarnation_id), EMPTY)
    waiting.pop()()
    assert not channel.sent


def test_a_single_node_does_not_send_a_registration() -> None:
    one, channel, _waiting = introduction(alone=True)
    one.image_changed(EMPTY, EMPTY)
    assert not channel.sent
