"""When a running node takes its unregistration as final."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

from moldau.core.base.files import OsFiles
from moldau.core.metadata.brokers.departed_brokers import LEAVE_REQUESTED
from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage, ResourceType
from moldau.core.server.cluster.departure import LEFT_FILE, Departure

EPOCH = 10


def has_left(directory: Path, *steps: tuple[int, str | None, bool]) -> bool:
    """Each step is an image: its offset, the request, and whether the broker is registered."""
    departure = Departure(2, Mock(epoch=EPOCH), OsFiles(), str(directory))
    departure.on_left = on_left = Mock()
    before = MetadataImage()
    for offset, request, is_registered in steps:
        configs = {} if request is None else {(ResourceType.BROKER, "2"): {LEAVE_REQUESTED: request}}
        brokers = {2: BrokerImage(id=2, epoch=EPOCH)} if is_registered else {}
        image = replace(before, offset=offset, configs=configs, brokers=brokers)
        departure.image_changed(image, before)
        before = image
    assert on_left.call_count == (directory / LEFT_FILE).exists()
    return bool(on_left.called)


def test_a_node_leaves_when_it_is_unregistered_after_a_request(tmp_path: Path) -> None:
    assert has_left(tmp_path, (10, None, True), (11, "1", True), (12, None, False), (13, None, False))


def test_a_node_stays_without_a_request_or_after_it_was_withdrawn(tmp_path: Path) -> None:
    assert not has_left(tmp_path, (10, None, True), (11, None, False))
    assert not has_left(tmp_path, (10, None, True), (11, "1", True), (12, None, True), (13, None, False))


def test_the_departure_of_an_earlier_node_with_the_same_id_is_ignored(tmp_path: Path) -> None:
    assert not has_left(tmp_path, (1, None, True), (2, "1", True), (3, "1", False), (10, "1", True), (11, "1", False))
