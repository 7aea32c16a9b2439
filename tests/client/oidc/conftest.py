"""A provider whose responses each test can change."""

import pytest

from tests.support.security.scripted_provider import ScriptedProvider


@pytest.fixture
def provider():
    with ScriptedProvider() as started:
        yield started
