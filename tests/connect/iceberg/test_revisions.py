"""The Iceberg sink stores the corrections of a stream program with marks, or says that it cannot."""

from __future__ import annotations

import pyarrow as pa
import pytest

from tests.connect.corrections import CORRECTIONS, FINAL, FIRST, RESULTS, Result, final_results, produce_results
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.iceberg_lake import Lake

pytestmark = pytest.mark.slow

SINK = {"name": "c", "connector.class": "IcebergSink", "topics": "lines"}


def test_a_table_gets_the_marks_with_its_first_correction(rig: ConnectRig, lake: Lake) -> None:
    produce_results(rig, [Result("a", 0, 1)])
    assert rig.once(SINK | lake.settings).failure is None
    assert lake.table.schema().column_names == ["page", "window_start", "views"]
    produce_results(rig)
    assert rig.once(SINK | lake.settings).failure is None
    assert final_results(lake.rows()) == [("a", 0, 1), *FINAL]


def test_a_fixed_table_keeps_first_results_until_it_has_the_columns(rig: ConnectRig, lake: Lake) -> None:
    settings = SINK | lake.settings | {"iceberg.tables.evolve-schema-enabled": "false"}
    produce_results(rig, [Result("a", 0, 1)])
    rig.once(settings)
    produce_results(rig)
    task = rig.once(settings)
    assert (task.failure, task.counts["skipped_revisions"]) == (None, CORRECTIONS)
    assert "add the columns _revision long and _retracted boolean" in task.differences
    assert final_results(lake.rows()) == [("a", 0, 1), *FIRST]
    lake.table.update_schema().union_by_name(pa.schema({"_revision": pa.int64(), "_retracted": pa.bool_()})).commit()
    produce_results(rig, [result for result in RESULTS if result.headers])
    assert not rig.once(settings).differences
    assert final_results(lake.rows()) == [("a", 0, 1), *FINAL]


@pytest.mark.old_defaults
def test_with_the_old_defaults_a_retraction_is_rejected(rig: ConnectRig, lake: Lake) -> None:
    produce_results(rig)
    assert "set moldau.revisions=apply" in str(rig.once(SINK | lake.settings).failure)
