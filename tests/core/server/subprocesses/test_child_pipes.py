"""The pipes between a broker and its child processes."""

import sys

import pytest

from moldau.core.server.subprocesses.child_pipes import ChildPipes

STREAM = b"first\n\nthe third line\nunfinished"


@pytest.mark.parametrize("size", [1, 2, 6, 7, len(STREAM)])
def test_only_whole_lines_are_delivered_however_they_arrive(size):
    lines = []
    pipes = ChildPipes((sys.executable, "-S", "-c", ""), lambda _, line: lines.append(line), lambda _: None)
    pipes.popen.communicate()
    for start in range(0, len(STREAM), size):
        pipes.data_received(STREAM[start : start + size])
    assert lines == [b"first", b"", b"the third line"]
