"""The keys that an earlier release stored decrypt its events, and what it forgot stays forgotten."""

import asyncio
from pathlib import Path

import pytest

from moldau.eventstore import Forgotten, Store, SubjectForgotten
from tests.eventstore.privacy.test_forgetting import MASK, Opened, secrets_in
from tests.support.brokers.in_process import InProcessBroker
from tests.support.samples import unpack_sample

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]


@pytest.mark.parametrize(("database", "subjects"), [("keys.db", {"ann"}), ("keys_before.db", {"ann", "bob"})])
def test_the_keys_of_0_3_decrypt_its_events(tmp_path, database, subjects):
    """Release 0.3 (bfc23334) wrote the sample. It opened accounts for Ann and Bob, and then forgot Bob.

    It holds the topics `accounts` and `accounts-keys`, and two copies of the tables `moldau_keys` and
    `moldau_key_topics`. The earlier copy still has Bob's key, so only `accounts-keys` says that he is forgotten.
    """
    keys = tmp_path / database

    async def check(bootstrap):
        async with Store("accounts", [Opened], bootstrap_servers=bootstrap, keys=f"sqlite:///{keys}") as store:
            events = [recorded.event async for recorded in store.read_all()]
            assert events == [Opened("Ann"), Opened(MASK), Forgotten("bob")]
            with pytest.raises(SubjectForgotten):
                await store.append("bob", [Opened("Bob")])

    unpack_sample(Path(__file__).with_name("keys_bfc23334.tar.xz"), tmp_path)
    assert secrets_in(keys).keys() == subjects
    with InProcessBroker(tmp_path / "data") as broker:
        asyncio.run(check(f"{broker.host}:{broker.port}"))
    assert secrets_in(keys).keys() == {"ann"}
