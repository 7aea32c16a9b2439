"""Divides a folder's tests among several jobs. `--shard 2/3` runs every third part, starting with the second.

Each case of a parametrized test is a part. The other tests of a file are one part, because they may share a fixture.
"""

from __future__ import annotations

from collections.abc import Generator

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", metavar="NUMBER/COUNT", help="run only this share of the selected tests")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    yield  # the other plugins select first, so that the shards are equally large
    if shard := config.getoption("shard"):
        number, count = map(int, shard.split("/"))
        parts = sorted({_part_of(item) for item in items})  # `make prove` shuffles the items
        own = set(parts[number - 1 :: count])
        config.hook.pytest_deselected(items=[item for item in items if _part_of(item) not in own])
        items[:] = [item for item in items if _part_of(item) in own]


def _part_of(item: pytest.Item) -> str:
    return item.nodeid if hasattr(item, "callspec") else item.nodeid.partition("::")[0]
