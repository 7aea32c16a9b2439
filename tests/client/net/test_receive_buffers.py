"""A receive buffer is reused only when no record refers to it."""

from moldau.client.net.receive_buffers import ReusedBuffer

LARGE = 2 << 20


def test_memory_is_reused_until_a_small_response_arrives():
    buffers = ReusedBuffer()
    memory = buffers.take(LARGE).obj
    assert buffers.take(LARGE + 100).obj is memory
    assert len(buffers.take(100)) == 100
    assert buffers.take(LARGE).obj is not memory
    assert len(buffers.take(2 * LARGE)) == 2 * LARGE


def test_a_slice_of_an_earlier_response_keeps_its_content():
    buffers = ReusedBuffer()
    record = buffers.take(LARGE)[:3]
    record[:] = b"old"
    buffers.take(LARGE)[:3] = b"new"
    assert record == b"old"
