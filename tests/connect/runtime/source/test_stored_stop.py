"""A source that cannot trust its offsets stays stopped, also after the evidence is gone."""

from __future__ import annotations

import pytest

from moldau.connect import Positions, Setting
from moldau.connect.connector import StoredStop
from moldau.connect.runtime.offsets.offset_admin import alter_offsets
from moldau.connect.runtime.offsets.offset_store import stored_positions
from moldau.connect.runtime.source.stored_stop import standing_stop
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.connectors import Lines
from tests.support.scale import prove_after_first


class Restorable(Lines):
    """Stops at the end of its file if `restored` is set."""

    restored = Setting("restored", bool, False, doc="Whether it finds its offsets invalid.")
    server = Setting("server", str, "one", doc="What it reads.")
    anew = Setting("anew", bool, False, doc="Whether it starts anew after a stop.")

    stop_scope = property(lambda self: self.server)
    starts_anew_after_stop = property(lambda self: self.anew)

    def poll(self, wait_s):
        batch = super().poll(wait_s)
        if batch is None and self.restored:
            raise StoredStop("the server was restored")
        return batch


class RestorableInBulk(Restorable):
    prefers_bulk = True


def source(rig: ConnectRig, kind: str = "Restorable", **more: str) -> dict[str, str]:
    return {**rig.source(**more), "connector.class": f"{__name__}:{kind}"}


def stop_after_three_lines(rig: ConnectRig, kind: str = "Restorable", **worker: str) -> None:
    rig.grow(3)
    assert str(rig.once(source(rig, kind, restored="true"), **worker).failure) == "the server was restored"
    rig.grow(1)


def numbers(rig: ConnectRig) -> list[int]:
    return [int(value.strip(b'"')) for value in rig.values()]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "support"), [("Restorable", "enabled"), ("Restorable", "disabled"), ("RestorableInBulk", "enabled")]
)
def test_a_new_worker_fails_with_the_stop_and_the_records_before_it_are_stored(rig, kind, support):
    stop_after_three_lines(rig, kind, exactly_once_source_support=support)
    assert str(rig.once(source(rig, kind), exactly_once_source_support=support).failure) == "the server was restored"
    assert numbers(rig) == [0, 1, 2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "expected"), [({"server": "two"}, [0, 1, 2, 3]), ({"anew": "true"}, [0, 1, 2, 0, 1, 2, 3])]
)
def test_another_server_or_a_new_start_ends_the_stop_for_good(rig, change, expected):
    stop_after_three_lines(rig)
    assert rig.once(source(rig, **change)).failure is None
    assert rig.once(source(rig)).failure is None
    assert numbers(rig) == expected
    assert len(stored_positions(rig.connection, "connect-offsets", "lines")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("resets_all", prove_after_first([False, True]))
def test_changing_the_offsets_ends_the_stop(rig, resets_all):
    stop_after_three_lines(rig)
    with rig.worker(once=True) as worker:
        running = worker.create(source(rig))
    partitions = [pair[0] for pair in stored_positions(rig.connection, "connect-offsets", "lines")]
    changes = [(partition, None) for partition in partitions if "moldau" not in partition]
    alter_offsets(running.config, worker.settings, rig.connection, None if resets_all else changes)
    assert rig.once(source(rig)).failure is None
    assert numbers(rig) == [0, 1, 2, 0, 1, 2, 3]


def test_a_stop_keeps_its_stored_form():
    offset = {"server": "db"}, {"lsn": 7}
    stored = {"moldau": "stop"}, {"reason": "restored", "checksum": "00969dcb9843cd0e"}
    reader = Restorable("lines", {"file": "in", "topic": "lines"})
    assert str(standing_stop(reader, Positions([stored, offset]))) == "restored"
