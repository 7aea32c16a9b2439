"""How the child processes of tiered storage read local files."""

import random

from moldau.core.base.files import reading
from moldau.core.server.subprocesses.remote_child import READ_BYTES, SmallReadFiles


def test_a_read_in_pieces_returns_the_same_bytes_as_one_read(tmp_path):
    files, content = SmallReadFiles(), random.Random(0).randbytes(3 * READ_BYTES)
    (tmp_path / "segment").write_bytes(content)
    edges = (0, 1, READ_BYTES, READ_BYTES + 1, len(content), len(content) + 1)
    with reading(files, str(tmp_path / "segment")) as handle:
        for position in edges:
            for size in edges:
                assert files.pread(handle, size, position) == content[position : position + size]
