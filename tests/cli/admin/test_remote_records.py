"""The note about a deleted topic's remote records."""

from types import SimpleNamespace

import click
import pytest

from moldau.cli.admin.remote_records import delete_with_note
from moldau.client.model import ConfigDescription
from moldau.core.base.errors import MoldauError

TIERED = {"remote.storage.enable": "true"}


def described(configs):
    if configs is None:
        raise MoldauError("denied")
    return [ConfigDescription(name, value, "") for name, value in configs.items()]


@pytest.mark.parametrize(
    ("topic", "broker", "has_note"),
    [
        pytest.param({}, None, False, id="not tiered"),
        pytest.param(TIERED, {"moldau.remote.delete.delay.ms": "0"}, False, id="no delay"),
        pytest.param(TIERED, {"log.dirs": None}, False, id="Apache Kafka"),
        pytest.param(None, None, True, id="only the right to delete"),
    ],
)
def test_the_note_appears_only_if_records_may_stay(capsys, topic, broker, has_note):
    deleted = []
    cluster = SimpleNamespace(
        topics=lambda _: [SimpleNamespace(partitions=[SimpleNamespace(leader=1)])],
        topic_configs=lambda _: described(topic),
        broker_configs=lambda _: described(broker),
        delete_topic=deleted.append,
    )
    with click.Context(click.Command("delete")):
        delete_with_note(cluster, "logs")
    assert deleted == ["logs"]
    assert ("`moldau topic delete logs --purge`" in capsys.readouterr().err) == has_note
