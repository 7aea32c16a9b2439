"""Creates file followers from flat arguments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from moldau.connect.files.file_system import LogFiles
from moldau.connect.files.following.follow_context import FollowOptions
from moldau.connect.files.following.follower import FileFollower
from moldau.connect.files.generations import ReadHistory
from moldau.connect.files.positions import FilePosition
from moldau.connect.files.watching.discovery import FileSelection


def follower_of(
    files: LogFiles, named: Sequence[str], folders: Sequence[str], positions: Mapping[str, FilePosition], **fields: Any
) -> FileFollower:
    """Each further argument is `watched`, or a field of `FileSelection`, `ReadHistory` or `FollowOptions`."""

    def take(names: Sequence[str]) -> dict[str, Any]:
        return {name: fields.pop(name) for name in names if name in fields}

    selection = FileSelection(named, folders, **take(FileSelection._fields))
    history = ReadHistory(positions, **take(ReadHistory._fields))
    watched = fields.pop("watched", None)
    return FileFollower(files, selection, history, FollowOptions(**fields), watched)
