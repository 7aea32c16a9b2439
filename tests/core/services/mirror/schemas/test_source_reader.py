"""A scan never takes an unreadable topic for an empty one, because it would remove the schemas of that topic."""

from unittest.mock import Mock

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.metadata import MetadataResponseTopic
from moldau.core.services.mirror.schemas.source_reader import SourceReader
from moldau.core.services.mirror.sync_job import SyncFailed


def reader(error):
    return SourceReader(Mock(), Mock(), [MetadataResponseTopic(error_code=error, name="orders")])


def test_only_a_deleted_topic_is_skipped():
    assert reader(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION).leaders == {}
    with pytest.raises(SyncFailed, match=r"orders .* TOPIC_AUTHORIZATION_FAILED"):
        reader(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
