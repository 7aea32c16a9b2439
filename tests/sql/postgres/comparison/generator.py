"""Generates well-typed queries from `grammar.txt`, and lists simpler variants of a query."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

ZONES = ("UTC", "Europe/Prague", "America/New_York", "Asia/Kolkata", "Australia/Lord_Howe")

_SYMBOL = re.compile(r"\$([a-z_]+)")
_CHOICE = re.compile(r"\{\{(.*?)\}\}")
_TYPES = {"int", "numeric", "float", "text", "bool", "date", "timestamp", "timestamptz", "interval"}
_TYPES |= {"real", "time", "jsonb", "element", "ints", "texts"}


@dataclass(frozen=True)
class Node:
    """A production of a symbol, with one child for each symbol in its template."""

    symbol: str
    template: str
    children: tuple[Node, ...] = ()

    @property
    def sql(self) -> str:
        children = iter(self.children)
        return _SYMBOL.sub(lambda _: next(children).sql, self.template)

    @property
    def size(self) -> int:
        """The number of productions in the tree that are not the simplest of their symbol."""
        return len(self.constructs())

    def constructs(self) -> list[str]:
        """Return the templates of the productions that are not the simplest of their symbol."""
        return [node.template for node in self.walk() if node.template != _grammar()[node.symbol][0]]

    def walk(self) -> Iterator[Node]:
        yield self
        for child in self.children:
            yield from child.walk()


def generate(seed: int) -> tuple[Node, str]:
    """Return the query and the session time zone of a seed. Changing the zone is slow, so 20 seeds share one."""
    rng = random.Random(seed)
    return _expand("query", rng.choice((1, 1, 2, 2, 3)), rng), ZONES[seed // 20 % len(ZONES)]


def expressions_of(query: Node) -> list[Node]:
    """Return a query for each expression of a query, which selects only that expression."""
    selection = _grammar()["query"][0]
    return [Node("query", selection, (node,)) for node in query.walk() if node.symbol in _TYPES]


def simplifications(query: Node) -> list[Node]:
    """Return smaller queries, the smallest first: single expressions of the query, and the query with simpler parts."""
    variants = dict.fromkeys([*expressions_of(query), *_with_simpler_part(query)])
    return sorted((variant for variant in variants if variant.size < query.size), key=lambda variant: variant.size)


def _with_simpler_part(node: Node) -> Iterator[Node]:
    simplest = _grammar()[node.symbol][0]
    if not _SYMBOL.search(simplest) and not _CHOICE.search(simplest):
        yield Node(node.symbol, simplest)
    for index, child in enumerate(node.children):
        yield from (part for part in child.walk() if part.symbol == node.symbol)
        for simpler in _with_simpler_part(child):
            yield replace(node, children=(*node.children[:index], simpler, *node.children[index + 1 :]))


def _expand(symbol: str, depth: int, rng: random.Random) -> Node:
    """Choose a production. `depth` is the number of operators and functions that may still be nested."""
    productions = _grammar()[symbol]
    if symbol in _TYPES:
        if depth <= 0:
            productions = [production for production in productions if not _SYMBOL.search(production)]
        depth -= rng.choice((1, 1, 2))
    template = _CHOICE.sub(lambda choice: rng.choice(choice[1].split(";")), rng.choice(productions))
    children = tuple(_expand(name, depth, rng) for name in _SYMBOL.findall(template))
    return children[0] if _SYMBOL.fullmatch(template) else Node(symbol, template, children)


@cache
def _grammar() -> dict[str, list[str]]:
    _comment, *sections = Path(__file__).with_name("grammar.txt").read_text().split("\n\n")
    return {header.strip("[]"): productions for header, *productions in map(str.splitlines, sections)}
