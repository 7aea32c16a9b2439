"""The fast check of nested structs accepts only what the full checks accept."""

from __future__ import annotations

import random
from typing import Annotated, Any

import msgspec

from moldau.eventstore import Personal
from moldau.eventstore.events.read_back import is_plain, loss, unprotected_class


class Node(msgspec.Struct):
    children: list[Node] = []
    sibling: Node | None = None
    anything: Any = None


class WiderNode(Node):
    extra: int = 0


class Contact(msgspec.Struct):
    email: Annotated[str, Personal("")]


def random_node(rng: random.Random, depth: int) -> Node:
    children = [random_node(rng, depth - 1) for _ in range(rng.randint(0, depth))]
    sibling = random_node(rng, depth - 1) if depth and rng.random() < 0.5 else None
    unusual = [Contact("a"), [1, Contact("a")], {"key": Contact("a")}, (1, 2), Node()]
    anything = rng.choice(unusual if rng.random() < 0.1 else [None, 1, "text", [1, ["a"]]])
    return (WiderNode if rng.random() < 0.05 else Node)(children, sibling, anything)


def test_a_plain_struct_has_no_loss_and_no_personal_values() -> None:
    rng = random.Random(1)
    outcomes = set()
    for _ in range(300):
        given = random_node(rng, 3)
        for read in given, msgspec.json.decode(msgspec.json.encode(given), type=Node):
            is_rejected = bool(loss(given, read) or unprotected_class(given, encrypted=False))
            outcomes.add((is_plain(given, read), is_rejected))
    assert outcomes == {(True, False), (False, False), (False, True)}
