"""Runs mypy and the unit tests side by side for `make check`: `check.py LATER_FILES`.

The tests run in shards (tests/support/shards.py); SHARDS in the environment says how many. The output of a stage is
printed in one piece when it ends. LATER_FILES gets the names of the files that also hold tests of the later stages.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

STAGE = Path(__file__).with_name("stage.sh")
UNIT_TESTS = "not slow and not external and not prove"
PROGRESS_LINE = re.compile(r"^[.sxXFE]+ *\[ *\d+%\]\n", re.MULTILINE)


def shard_count() -> int:
    """Four for each core, because tests wait about half of their time. Beyond eight, the imports outweigh the gain."""
    return int(os.environ.get("SHARDS") or min(4 * (os.cpu_count() or 1), 8))


def run_stage(name: str, command: list[str], **variables: str) -> tuple[bool, str]:
    """Return whether the command passed, and its output."""
    # Not a pipe: a process that a test leaves behind would keep it open.
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        status = subprocess.call(
            [STAGE, name, *command], env=os.environ | variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
        output.seek(0)
        return status == 0, PROGRESS_LINE.sub("", output.read())


def main(later_files: Path) -> int:
    count = shard_count()
    print(f"running mypy and {count} shards of the unit tests", flush=True)
    # Concurrent runs of pytest would delete each other's default temporary folder.
    scratch = Path(tempfile.mkdtemp(prefix="moldau-check-"))
    pytest = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.shards", "-m", UNIT_TESTS]
    with ThreadPoolExecutor(count + 1) as pool:
        stages = {pool.submit(run_stage, "types", [sys.executable, "-m", "mypy"]): "types"}
        for number in range(1, count + 1):
            name = f"unit {number}/{count}"
            command = [*pytest, f"--basetemp={scratch}/{number}", f"--later-files={scratch}/{number}.txt"]
            stages[pool.submit(run_stage, name, command, TEST_SHARD=f"{number}/{count}")] = name
        failed = []
        for stage in as_completed(stages):
            passed, output = stage.result()
            print(output, end="", flush=True)
            if not passed:
                failed.append(stages[stage])
    if failed:
        print(f"FAILED: {', '.join(sorted(failed))}. The temporary files of failed tests are in {scratch}.")
        return 1
    names = [name for listing in scratch.glob("*.txt") for name in listing.read_text().splitlines()]
    later_files.parent.mkdir(exist_ok=True)
    later_files.write_text("".join(f"{name}\n" for name in sorted(names)))
    shutil.rmtree(scratch, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
