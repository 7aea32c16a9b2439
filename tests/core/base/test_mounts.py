"""The type of a path's file system, from the kernel's tables."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from moldau.core.base.mounts import file_system_of, type_of_mount

TABLE = """25 30 0:23 / /proc rw,relatime shared:5 - proc proc rw
30 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard
412 30 0:52 / /mnt/with\\040a\\040-\\040dash rw - fuse.sshfs host:/ rw
413 30 0:53 / /merged rw,relatime - overlay overlay rw,lowerdir=/a - b
"""


def test_the_type_of_a_mount_is_found_by_its_id() -> None:
    assert [type_of_mount(TABLE, mount) for mount in ("30", "412", "413", "41", "")] == [
        "ext4",
        "fuse.sshfs",
        "overlay",
        "",
        "",
    ]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the mount of an open file")
def test_the_file_system_of_a_real_path_is_found_through_links(tmp_path: Path) -> None:
    assert file_system_of("/proc") == "proc"
    link = tmp_path / "link"
    link.symlink_to("/proc")
    assert file_system_of(str(link)) == "proc"
    assert file_system_of(str(tmp_path)) == file_system_of(os.fspath(tmp_path.parent)) != ""
    assert file_system_of(str(tmp_path / "nothing")) == ""
