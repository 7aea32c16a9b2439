"""Loads files and directories into one declared state."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import nullcontext

from moldau.client.declarative import native_format, strimzi
from moldau.client.declarative.documents import EXTENSIONS, STDIN, documents
from moldau.client.declarative.items import DeclaredState, InvalidDeclaration


def read(paths: Sequence[str], strimzi_cluster: str = "") -> DeclaredState:
    """Load the declared state from files, directories (recursively) and standard input (-).

    `strimzi_cluster` selects a cluster if the files have Strimzi resources for several. Raise InvalidDeclaration for an
    invalid file, and OSError for an unreadable one.
    """
    wanted = DeclaredState()
    resources: list[strimzi.Document] = []
    for path in _files(paths):
        with open(path, "rb") if path != STDIN else nullcontext(sys.stdin.buffer) as file:
            content = file.read()
        if not content.strip():
            wanted.empty.append(path)
        for document in documents(path, content):
            if strimzi.is_resource(document):
                resources.append((path, document))
            else:
                native_format.declare(document, path, wanted)
    strimzi.declare(resources, wanted, strimzi_cluster)
    return wanted


def _files(paths: Sequence[str]) -> Iterator[str]:
    """Yield the files to load. A directory is searched recursively, and its hidden entries are skipped."""
    for path in paths:
        if path == STDIN:
            yield path
            continue
        if not os.path.isdir(path):
            if not _has_extension(path):
                raise InvalidDeclaration(f"{path}: unknown file extension; use one of .{', .'.join(EXTENSIONS)}")
            yield path
            continue
        files: list[str] = []
        for folder, folders, names in os.walk(path):
            folders[:] = [name for name in folders if not name.startswith(".")]  # such as .git
            files += [os.path.join(folder, name) for name in names if _has_extension(name) and not name.startswith(".")]
        if not files:
            raise InvalidDeclaration(f"{path} has no file that ends with .{', .'.join(EXTENSIONS)}")
        yield from sorted(files)


def _has_extension(name: str) -> bool:
    return name.lower().rpartition(".")[2] in EXTENSIONS
