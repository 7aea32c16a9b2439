"""Divides a folder's tests among several jobs. `--shard 2/3` runs every third test, starting with the second."""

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
        own = set(sorted(item.nodeid for item in items)[number - 1 :: count])  # `make prove` shuffles the items
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in own])
        items[:] = [item for item in items if item.nodeid in own]
