"""The pipes between a broker and its child processes."""

import asyncio
import os
import sys

import pytest
import uvloop

from moldau.core.base.executors import do_nothing
from moldau.core.server.subprocesses.child_pipes import ChildPipes

STREAM = b"first\n\nthe third line\nunfinished"


@pytest.mark.parametrize("size", [1, 2, 6, 7, len(STREAM)])
def test_only_whole_lines_are_delivered_however_they_arrive(size):
    lines = []
    pipes = ChildPipes(("true",), lambda _, line: lines.append(line), do_nothing)
    pipes.popen.wait()
    pipes.close()
    for start in range(0, len(STREAM), size):
        pipes.data_received(STREAM[start : start + size])
    assert lines == [b"first", b"", b"the third line"]


@pytest.mark.parametrize("run", [uvloop.run, asyncio.run])
def test_a_descriptor_that_is_reused_after_the_end_stays_open(run):
    async def echo_and_end():
        loop = asyncio.get_running_loop()
        line = loop.create_future()
        child = ChildPipes(("cat",), lambda _, text: line.set_result(text), do_nothing)
        await child.connect(loop)
        child.send(b"hello\n")
        assert await line == b"hello"
        opened = []
        sys.setprofile(lambda *_: opened.append(os.open(__file__, os.O_RDONLY)))  # as other threads may, at any time
        try:
            child.end()
            await asyncio.sleep(0)
        finally:
            sys.setprofile(None)
        assert len(set(opened)) == len(opened)
        for descriptor in opened:
            os.close(descriptor)

    run(echo_and_end())
