"""With the setting `node`, one connector file runs on many machines."""

from __future__ import annotations

import pytest

from moldau.connect import BadSettings, Setting
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.offsets.offset_admin import list_offsets
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connectors import Lines
from tests.support.waiting import wait_until


class WithOwnNode(Lines):
    own_node = Setting("node", str, doc="The database node.")


def test_nodes_neither_fence_each_other_nor_share_offsets(rig):
    rig.grow(3)
    with rig.worker() as first, rig.worker() as second:
        tasks = [worker.create(rig.source(node=node)).tasks[0] for worker, node in ((first, "a"), (second, "b"))]
        wait_until(lambda: [task.records for task in tasks] == [3, 3])
        rig.grow(2)
        wait_until(lambda: [task.records for task in tasks] == [5, 5])
        assert [(task.restarts, task.connector.node) for task in tasks] == [(0, "a"), (0, "b")]
        assert len(list_offsets("lines@a", first.settings, rig.connection, is_source=True)) == 1
    rig.grow(1)
    assert rig.once(rig.source(node="b")).records == 1
    assert rig.once(rig.source(node="c")).records == 6


@pytest.mark.parametrize("node", ["", "a b", "a@b"])
def test_a_node_needs_a_plain_name(rig, node):
    with pytest.raises(BadSettings, match="node: Invalid value"):
        validate_config(rig.source(node=node), WorkerSettings({}))


def test_a_connector_with_a_setting_of_that_name_keeps_it_and_its_offsets(rig, monkeypatch):
    monkeypatch.setattr("tests.support.apps.connectors.WithOwnNode", WithOwnNode, raising=False)
    config = validate_config(rig.source("WithOwnNode", node="db 1"), WorkerSettings({}))
    assert (config.make().own_node, config.instance) == ("db 1", "lines")
