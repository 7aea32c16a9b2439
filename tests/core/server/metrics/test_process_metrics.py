"""The process's own numbers."""

from __future__ import annotations

import gc
import subprocess
import sys
import time

import pytest

from moldau import __version__
from moldau.core.server.metrics.process_metrics import ProcessMetrics
from tests.support.deploy.metrics_scrape import Samples


def test_process_metrics_report_build_cpu_and_memory() -> None:
    page = Samples("".join(ProcessMetrics("uvloop").pieces()))
    (build,) = page.labels_of("moldau_build_info")
    assert (build["version"], build["loop"]) == (__version__, "uvloop")
    assert abs(page.get("process_start_time_seconds") - time.time()) < 60
    assert page.get("process_cpu_seconds_total") > 0
    assert page.get("process_resident_memory_bytes") < page.get("process_virtual_memory_bytes")
    assert page.get("python_gc_collections_total", generation="0") >= 0


def test_pauses_of_the_garbage_collector_are_timed_while_somebody_watches() -> None:
    process = ProcessMetrics("uvloop")
    before = list(gc.callbacks)

    def pauses() -> float:
        return Samples("".join(process.pieces())).get("moldau_gc_pause_seconds_count")

    gc.collect(0)
    assert pauses() == 0
    process.watch_gc()
    gc.collect(0)
    process.close()
    counted = pauses()
    assert counted >= 1
    assert Samples("".join(process.pieces())).get("moldau_gc_pause_seconds_sum") > 0
    gc.collect(0)
    process.close()
    assert pauses() == counted
    assert gc.callbacks == before


COUNT_A_PIPE = """
import os
from moldau.core.server.metrics.process_metrics import open_files

before = open_files()
os.pipe()
print(open_files() - before)
"""


@pytest.mark.slow
def test_open_files_are_counted() -> None:
    # In this process, the threads of shared servers open and close files too.
    assert subprocess.check_output([sys.executable, "-c", COUNT_A_PIPE], text=True) == "2\n"
