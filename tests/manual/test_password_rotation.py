"""The manual's way to rotate a password leaves a group's consumers without an error or a gap."""

import re
import shlex
from contextlib import closing

import pytest
from confluent_kafka import TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import KafkaError
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.cli.in_process import run_in_process
from tests.support.tenants import ROOT, tenant_broker
from tools.manual.pages import DOCS

pytestmark = pytest.mark.slow


def rotation_steps():
    """Return the commands of each block in the manual's section, as pairs of standard input and command line."""
    section = (DOCS / "security/logins.md").read_text().split("## Rotate a password")[1].split("\n## ")[0]
    blocks = re.findall(r"```console\n(.*?)```", section.replace("\\\n", ""), re.DOTALL)
    return [re.findall(r"^\$ (?:echo (\S+) \| )?moldau (.*)", block, re.MULTILINE) for block in blocks]


def test_the_consumers_read_on_during_a_rotation(tmp_path):
    create_first, create_second, remove_first = rotation_steps()
    errors = []

    def follow(step):
        for typed, line in step:
            code, _, printed = run_in_process([*shlex.split(line), "--command-config", operator], {}, typed.encode())
            assert code == 0, printed

    def login(step):
        [(password, line)] = step
        settings = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": line.split()[2], "sasl.password": password}
        return site.root.with_settings(settings)

    def start_consumer(step):
        options = {"group.id": "billing", "auto.offset.reset": "earliest", "error_cb": errors.append}
        consumer = login(step).consumer(options)
        consumer.assign([TopicPartition("orders", 0)])
        return closing(consumer)

    def assert_is_next(consumer, value):
        producer.produce("orders", value)
        assert producer.flush(30) == 0
        assert consumer.poll(30).value() == value

    with tenant_broker(tmp_path / "data", SMALL_INTERNAL_TOPICS, ()) as site:
        operator = site.properties(ROOT, tmp_path / "operator.properties")
        Admin(site.root).create_topic("orders", 1, 1, {})
        producer = site.root.producer({})
        follow(create_first)
        with start_consumer(create_first) as old:
            assert_is_next(old, b"one user")
            follow(create_second)
            assert_is_next(old, b"both users")
        with start_consumer(create_second) as new:
            assert_is_next(new, b"restarted")
            follow(remove_first)
            assert_is_next(new, b"only the second user")
        assert errors == []
        with pytest.raises(KafkaError, match="invalid credentials"):
            login(create_first).check()
