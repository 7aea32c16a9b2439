"""A process says once that it compiles kernels, and says nothing when it loads them from the cache."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import logging
import numpy as np
from moldau.streams.columnar.kernels.grouping_kernels import find_extremes

logging.basicConfig(level=logging.INFO)
for dtype in np.int64, np.int32:
    zeros = np.zeros(1, dtype)
    find_extremes(zeros, zeros, True, zeros, zeros)
"""


@pytest.mark.slow
def test_only_the_first_run_logs_the_compilation(tmp_path):
    environment = os.environ | {"NUMBA_CACHE_DIR": str(tmp_path)}
    for expected in 1, 0:
        run = subprocess.run([sys.executable, "-c", PROGRAM], env=environment, capture_output=True, check=True)
        assert run.stderr.count(b"compiling kernels") == expected
