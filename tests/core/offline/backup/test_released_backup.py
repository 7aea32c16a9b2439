"""A backup that an earlier release wrote is restored by today's code."""

from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support.brokers.in_process import InProcessBroker
from tests.support.samples import KEEP_OFFSETS, unpack_sample
from tests.support.workloads.producer_load import committed_offsets, read_all

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]


def test_a_backup_of_0_2_is_restored(tmp_path):
    """Release 0.2 (e7dcdba1) wrote the sample with `moldau backup`, while its broker ran.

    It holds six records in two partitions of `orders`, and the offsets of the group `billing`. The data directory's
    path in the manifest was replaced with /var/lib/moldau.
    """
    unpack_sample(Path(__file__).with_name("backup_e7dcdba1.tar.xz"), tmp_path)
    assert run(["restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "data")]) == Exit.OK
    with InProcessBroker(tmp_path / "data", KEEP_OFFSETS) as broker:
        bootstrap = f"{broker.host}:{broker.port}"
        assert read_all(bootstrap, "orders", 2) == {
            0: [(0, b"order-0"), (1, b"order-2"), (2, b"order-4")],
            1: [(0, b"order-1"), (1, b"order-3"), (2, b"order-5")],
        }
        assert committed_offsets(bootstrap, "orders", "billing", 2) == {0: 2, 1: 1}
