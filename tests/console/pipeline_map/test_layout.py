"""The map's layout: properties of seeded graphs, and the shapes that pipelines usually have."""

from __future__ import annotations

import random
from itertools import combinations, pairwise

import pytest

from moldau.console.pipeline_map.layers import crossings, layered
from moldau.console.pipeline_map.layout import NODE_HEIGHT, Box, EdgeKey, layout

SEEDS = range(25)


def random_graph(seed: int, *, cycles: bool) -> tuple[dict[str, int], list[EdgeKey]]:
    """Several components with long edges, and a fan-out and a fan-in of any size."""
    chance = random.Random(seed)
    names = [f"n{number}" for number in range(chance.randrange(2, 40))]
    chance.shuffle(names)
    pairs = [chance.sample(range(len(names)), 2) for _ in range(chance.randrange(2 * len(names)))]
    edges = [(names[a], names[b]) for a, b in (pair if cycles else sorted(pair) for pair in pairs)]
    hub = chance.choice(names)
    readers, writers = ([f"{what}{number}" for number in range(chance.randrange(15))] for what in ("out", "in"))
    edges += [(hub, each) for each in readers] + [(each, hub) for each in writers]
    return {name: chance.randrange(160, 300) for name in names + readers + writers}, edges


def overlap(a: Box, b: Box) -> bool:
    return a.x < b.x + b.width and b.x < a.x + a.width and a.y < b.y + b.height and b.y < a.y + a.height


@pytest.mark.slow
@pytest.mark.parametrize("cycles", [False, True])
def test_every_node_and_edge_is_drawn_once_and_nothing_covers_a_node(cycles: bool) -> None:
    for seed in SEEDS:
        widths, edges = random_graph(seed, cycles=cycles)
        drawings = layout(widths, edges)
        assert sorted(name for each in drawings for name in each.boxes) == sorted(widths), seed
        assert sorted(edge for each in drawings for line in each.lines for edge in line.edges) == sorted(set(edges))
        for drawing in drawings:
            assert not any(overlap(a, b) for a, b in combinations(drawing.boxes.values(), 2)), seed
            for name, box in drawing.boxes.items():
                assert box.width >= widths[name]
                assert 0 < box.x < box.x + box.width < drawing.width, seed
                assert 0 < box.y < box.y + box.height < drawing.height, seed
            for line in drawing.lines:
                assert all(0 < y < drawing.height for _, y in line.points), seed
                for (x0, y0), (x1, y1) in pairwise(line.points):
                    room = Box(min(x0, x1), min(y0, y1), abs(x1 - x0), abs(y1 - y0))
                    assert not any(overlap(room, box) for box in drawing.boxes.values()), seed


def test_without_cycles_every_edge_leads_to_the_right() -> None:
    for seed in SEEDS:
        for drawing in layout(*random_graph(seed, cycles=False)):
            for source, target in (edge for line in drawing.lines for edge in line.edges):
                assert drawing.boxes[source].x + drawing.boxes[source].width < drawing.boxes[target].x, seed


def test_a_line_leads_from_the_border_of_its_source_to_that_of_its_target() -> None:
    for seed in SEEDS:
        for drawing in layout(*random_graph(seed, cycles=True)):
            for line in drawing.lines:
                for name, (x, y) in zip(line.edges[0], (line.points[0], line.points[-1]), strict=True):
                    node = drawing.boxes[name]
                    box = next((frame for frame in drawing.frames if overlap(frame, node)), node)
                    assert x in (box.x, box.x + box.width), seed
                    assert box.y < y < box.y + box.height, seed


@pytest.mark.slow
def test_the_order_of_the_input_does_not_matter() -> None:
    for seed in SEEDS:
        widths, edges = random_graph(seed, cycles=True)
        first = layout(widths, edges)
        # Other names in the same order, so that the result does not come from the cache.
        second = layout({f"{a}!": b for a, b in reversed(widths.items())}, [(f"{a}!", f"{b}!") for a, b in edges[::-1]])
        assert [list(each.boxes.values()) for each in first] == [list(each.boxes.values()) for each in second], seed


def test_a_tree_has_no_crossings() -> None:
    for seed in SEEDS:
        chance = random.Random(seed)
        numbers = chance.sample(range(40), 40)
        graph = layered(40, [(numbers[chance.randrange(child)], numbers[child]) for child in range(1, 40)])
        assert crossings(graph.layers, graph.right) == 0, seed


def test_avoidable_crossings_are_removed() -> None:
    assert crossings([[0, 1], [2, 3]], [[3], [2], [], []]) == 1
    graph = layered(6, [(0, 2), (0, 3), (0, 4), (1, 2), (1, 5)])  # depth first, node 5 comes between 2 and 3
    assert crossings(graph.layers, graph.right) == 0


@pytest.mark.slow
def test_a_chain_is_one_row_even_if_it_is_very_long() -> None:
    names = [f"n{number}" for number in range(1200)]
    (drawing,) = layout(dict.fromkeys(names, 160), pairwise(names))
    assert list(drawing.boxes) == names
    assert len({box.y for box in drawing.boxes.values()}) == 1


def test_a_tangle_of_cycles_stays_small() -> None:
    chance = random.Random(1)
    pairs = [(f"topic{chance.randrange(100)}", f"job{chance.randrange(100)}") for _ in range(1000)]
    edges = [pair if chance.random() < 0.5 else (pair[1], pair[0]) for pair in pairs]
    (drawing,) = layout({name: 160 for edge in edges for name in edge}, edges)
    assert sum(len(line.points) for line in drawing.lines) < 6 * len(edges)


def test_only_the_edge_that_closes_a_cycle_leads_back() -> None:
    edges = [("orders", "job"), ("job", "retry"), ("retry", "job"), ("job", "out")]
    (drawing,) = layout(dict.fromkeys(["job", "orders", "out", "retry"], 160), edges)
    lines = {line.edges[0]: line.points for line in drawing.lines}
    assert [edge for edge, points in lines.items() if points[0] > points[-1]] == [("retry", "job")]
    assert not set(lines["retry", "job"]) & set(lines["job", "retry"])


def test_fifty_groups_of_one_topic_are_a_grid_beside_it() -> None:
    groups = [f"g{number}" for number in range(50)]
    (drawing,) = layout(dict.fromkeys(["topic", *groups], 164), [("topic", each) for each in groups])
    assert (len(drawing.frames), len(drawing.lines)) == (1, 1)
    assert drawing.height < 17 * NODE_HEIGHT
    assert drawing.boxes["topic"].y == drawing.boxes["g0"].y
