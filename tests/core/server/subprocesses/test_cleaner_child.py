"""The process that cleans: its lines in and out, and when it ends."""

from __future__ import annotations

import io
import os
import signal
import subprocess
from pathlib import Path

import pytest

from moldau.core.base.files import OsFiles
from moldau.core.log.cleaner.job import CleanerReport, GroupDone, RoundDone, RoundFailed, decode_report, encode_job
from moldau.core.log.file_names import LOG_SUFFIX
from moldau.core.server.subprocesses import cleaner_child
from moldau.core.server.subprocesses.cleaner_process import COMMAND
from tests.support.log.cleaning_rig import CleaningRig, batch_of


def rig_of(path: Path) -> CleaningRig:
    batches = [batch_of(n, [(b"key", b"%d" % n)]) for n in range(5)]
    return CleaningRig(OsFiles(), [batches], str(path / "orders-0"))


def answers(jobs: bytes, parent: int | None = None) -> list[CleanerReport]:
    out = io.BytesIO()
    cleaner_child.serve(io.BytesIO(jobs), out, os.getppid() if parent is None else parent)
    return [decode_report(line) for line in out.getvalue().splitlines()]


def test_jobs_are_done_one_after_the_other(tmp_path: Path) -> None:
    rig = rig_of(tmp_path)
    job = encode_job(rig.job())
    first, done, *rest = answers(job + job)
    assert first == GroupDone([0], replaces=True)
    assert isinstance(done, RoundDone)
    assert (done.records_read, done.records_kept) == (5, 1)
    assert rest == [first, done]


def test_a_failed_job_is_reported_and_the_next_one_runs(tmp_path: Path) -> None:
    rig = rig_of(tmp_path)
    good = encode_job(rig.job())
    content = bytearray(rig.read(0))
    content[70] ^= 1
    rig.write(1000, LOG_SUFFIX, bytes(content))
    broken = rig.job(upto=2000)
    gone = rig.job(directory="/nowhere")
    reports = answers(b"no job\n" + encode_job(broken) + encode_job(gone) + good)
    assert [type(report) for report in reports] == [RoundFailed, RoundFailed, RoundFailed, GroupDone, RoundDone]
    assert [report.corrupt for report in reports if isinstance(report, RoundFailed)] == [True, True, False]


def test_the_child_stops_when_its_parent_is_gone(tmp_path: Path) -> None:
    rig = rig_of(tmp_path)
    with pytest.raises(BrokenPipeError):
        answers(encode_job(rig.job()), parent=1 << 30)
    assert os.listdir(rig.directory) == [f"{0:020d}.log"]


def test_the_child_ignores_sigint_and_sigterm(tmp_path: Path) -> None:
    rig = rig_of(tmp_path)
    job = encode_job(rig.job())
    with subprocess.Popen(COMMAND, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for _ in range(2):
            process.stdin.write(job)
            process.stdin.flush()
            assert [type(decode_report(process.stdout.readline())) for _ in range(2)] == [GroupDone, RoundDone]
            for number in (signal.SIGINT, signal.SIGTERM):
                process.send_signal(number)
        process.stdin.close()
        assert process.wait(60) == 0


def test_the_child_exits_when_its_input_ends(tmp_path: Path) -> None:
    rig = rig_of(tmp_path)
    done = subprocess.run(COMMAND, input=encode_job(rig.job()), capture_output=True, timeout=60, check=True)
    assert done.stderr == b""
    assert [type(decode_report(line)) for line in done.stdout.splitlines()] == [GroupDone, RoundDone]
